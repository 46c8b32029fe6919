"""Moves three members in and back twice, under a watch, a lock's holder and waiter, and an election's two candidates.

    back.py RAFTKV BASE_PORT
"""

import signal
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from etcd_members import Members
from scenario import Application, applications, etcdctl
from support import check, same, until


@contextmanager
def election(endpoints: list[str]) -> Iterator[None]:
    """Checks that a leader and its standby live through the block."""

    def candidates() -> list[str]:
        return etcdctl(endpoints, "get", "--prefix", "--keys-only", "election/").split()

    with Application(endpoints, "elect", "election", "first") as leader:
        leader.await_line("first")
        with Application(endpoints, "elect", "election", "second") as standby:
            until("the standby queues", lambda: len(candidates()) == 2)
            queue = candidates()
            yield
            with check("the leader stays, and the standby succeeds it"):
                same((leader.has_ended(), candidates(), standby.lines), (False, queue, []))
                leader.process.send_signal(signal.SIGINT)
                standby.await_line("second")


def main(raftkv: str, work: Path, port: int) -> None:
    with Members(raftkv, work, port) as members:

        def move_back() -> None:
            members.freeze_raftkv()
            members.swap_back()

        members.start_etcd()
        with applications(members.endpoints), election(members.endpoints):
            for move in [members.move_in, move_back] * 2:
                # The watches fall behind the store's revision, although they miss nothing.
                etcdctl(members.endpoints, "put", "other", "value")
                with check(move.__name__.replace("_", " ")):
                    move()
                # Each client must have resumed its watch before the next move, or that one would hide a cancellation.
                until("all watches have resumed", lambda: members.open_watches() >= 3, 300, interval=1)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory() as directory:
        main(sys.argv[1], Path(directory), int(sys.argv[2]))
