"""A client at each member competes for one lock, and notes the times in which it may rely on holding it."""
import contextlib
import itertools
import threading
import time
from dataclasses import dataclass

import ports
from clients import REST_S, etcd_connection, number_in
from cluster import ERRORS, Cluster, await_that

KEY = b"lock"
# The lease is short enough to expire during every fault that cuts its holder off.
TTL_S = 3


@dataclass
class Tenure:
    member: int
    began: float
    # The TTL counts from the sending of the last renewal that has succeeded.
    expires: float


def acquire(etcd: ports.Etcd, lease: int) -> bool:
    """Creates the key under the lease, if its create revision is 0."""
    is_absent = ports.field(2, 1) + ports.field(3, KEY) + ports.field(5, 0)
    put = ports.field(2, ports.field(1, KEY) + ports.field(3, lease))
    return number_in(etcd.call("KV/Txn", ports.field(1, is_absent) + ports.field(2, put)), 2) == 1


class Contender:
    """Never releases the lock, so another one gets it only after the lease has expired."""

    def __init__(self, member: int, tenures: list[Tenure]) -> None:
        self._member = member
        self._tenures = tenures
        self._lease = 0
        self._tenure: Tenure | None = None

    def step(self, etcd: ports.Etcd) -> None:
        # The lease is forgotten if a call fails while the lock is not held, because it may own the key unnoticed.
        lease = self._lease or number_in(etcd.call("Lease/LeaseGrant", ports.field(1, TTL_S)), 2)
        if self._tenure is None:
            self._lease = 0
        sent = time.monotonic()
        ttl_s = number_in(etcd.call("Lease/LeaseKeepAlive", ports.field(1, lease)), 3)
        if ttl_s == 0:
            self._lease = 0
            self._tenure = None
            return
        if self._tenure:
            self._tenure.expires = sent + ttl_s
        elif acquire(etcd, lease):
            self._tenure = Tenure(self._member, time.monotonic(), sent + ttl_s)
            self._tenures.append(self._tenure)
        self._lease = lease


class Contest:
    def __init__(self, cluster: Cluster, first_holder: int) -> None:
        self._tenures: list[Tenure] = []
        for host in sorted(cluster.hosts, key=lambda host: host != first_holder):
            threading.Thread(target=self._compete, args=(cluster, host), daemon=True).start()
            await_that(lambda: self._tenures, "the lock has a holder")

    def _compete(self, cluster: Cluster, host: int) -> None:
        connection = etcd_connection(cluster, host, "app")
        contender = Contender(host, self._tenures)
        while True:
            with contextlib.suppress(*ERRORS):
                connection.use(contender.step)
            time.sleep(REST_S)

    def overlaps(self) -> list[str]:
        found = []
        for one, other in itertools.combinations(self._tenures, 2):
            seconds = min(one.expires, other.expires) - max(one.began, other.began)
            if seconds > 0:
                found.append(f"clients of {one.member} and {other.member} both hold the lock for {seconds:.3f} s")
        return found
