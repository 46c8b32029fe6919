"""Prints the keys under `app/` whenever they change. Run `python follow.py`."""

from connect import retry
from etcd3gw.client import Etcd3Client
from etcd3gw.exceptions import WatchTimedOut


def follow(client: Etcd3Client) -> None:
    known = None
    while True:
        revision = int(client.status()["header"]["revision"])
        settings = {meta["key"].decode(): value.decode() for value, meta in client.get_prefix("app/")}
        if settings != known:
            print(settings, flush=True)
            known = settings
        try:
            client.watch_once("app/", range_end="app0", start_revision=revision + 1, timeout=5)
        except WatchTimedOut:
            pass


retry(follow)
