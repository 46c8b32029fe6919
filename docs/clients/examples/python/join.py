"""Adds names to the list in the key `members`, with a compare-and-set. Run `python join.py ann bob`."""

import json
import sys

from connect import retry
from etcd3gw.client import Etcd3Client


def join(client: Etcd3Client, name: str) -> None:
    while True:
        found = client.get("members")
        members = json.loads(found[0]) if found else []
        if name in members:
            return
        new = json.dumps([*members, name])
        is_written = client.replace("members", found[0], new) if found else client.create("members", new)
        if is_written:
            return


for name in sys.argv[1:]:
    retry(join, name)
