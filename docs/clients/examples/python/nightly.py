"""Works under a lock, and writes the key `report` only if it still holds the lock. Run `python nightly.py TEXT`."""

import sys
import time
from base64 import b64encode
from collections.abc import Callable

from connect import clients, retry
from etcd3gw.client import Etcd3Client

lock = clients[0].lock("nightly", ttl=10)


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


def through(client: Etcd3Client, method: Callable[[], object]) -> object:
    """Calls a method of the lock at the node that `retry` has chosen, because the lock knows only one node."""
    lock.client = client
    if lock.lease:
        lock.lease.client = client
    return method()


def report_if_held(client: Etcd3Client, text: str) -> bool:
    result = client.transaction({
        "compare": [{"key": encode(lock.key), "target": "VALUE", "result": "EQUAL", "value": encode(lock.uuid)}],
        "success": [{"request_put": {"key": encode("report"), "value": encode(text)}}],
    })
    return result.get("succeeded", False)


while not retry(through, lock.acquire):  # `with lock:` would go on without the lock
    time.sleep(1)
try:
    print("locked", flush=True)
    for _ in range(3):
        time.sleep(1)  # a part of the work
        retry(through, lock.refresh)
    if not retry(report_if_held, sys.argv[1]):
        sys.exit("the lock was lost")
finally:
    retry(through, lock.release)
