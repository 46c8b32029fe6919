"""An application that keeps creating objects through every API server."""

import time
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from threading import Event

from host import Host
from scenario import CONFIG_MAPS
from support import TRANSIENT, eventually, expect


class Writer:
    """Writes during a `with` block."""

    def __init__(self, hosts: list[Host]) -> None:
        self.hosts = hosts
        # The time of each acknowledgement, by the object's name.
        self.created: dict[str, float] = {}
        self.last_success = dict.fromkeys(hosts, 0.0)
        self.last_error = dict.fromkeys(hosts, "")
        self.stopped = Event()
        self.threads = ThreadPoolExecutor(len(hosts))

    def __enter__(self) -> "Writer":
        self.loops = [self.threads.submit(self._write_through, host) for host in self.hosts]
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.threads.shutdown()
        for loop in self.loops:
            loop.result()

    def wait_for_writes(self) -> None:
        """Waits until each API server has acknowledged another write."""
        began = time.monotonic()

        def errors() -> list[str]:
            return [self.last_error[host] for host in self.hosts if self.last_success[host] < began]

        eventually(lambda: expect(errors(), [], "the errors of the API servers that do not write"), 240)

    def refused_by(self, reason: str) -> list[Host]:
        return [host for host in self.hosts if reason in self.last_error[host]]

    def pause(self) -> float:
        """The longest time between two acknowledgements, in seconds."""
        return max(later - earlier for earlier, later in pairwise(sorted(self.created.values())))

    def _write_through(self, host: Host) -> None:
        while not self.stopped.wait(0.25):
            try:
                created = host.api.call("POST", CONFIG_MAPS, {"metadata": {"generateName": "written-"}})
            except TRANSIENT as error:
                self.last_error[host] = str(error)
            else:
                self.last_success[host] = time.monotonic()
                self.created[created["metadata"]["name"]] = self.last_success[host]
