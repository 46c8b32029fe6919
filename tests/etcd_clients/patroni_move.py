#!/usr/bin/env python3
"""Moves the etcd of a Patroni cluster to raftkv. The primary must stay, and accept every SQL write meanwhile.

With --back, it then moves back in the same way.

Patroni has its default timeouts: a TTL of 30 s, and 10 s for `loop_wait` and `retry_timeout`.
"""

import argparse
import shutil
import signal
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from threading import Event

from etcd_members import Members, wait_until
from patroni_nodes import Nodes

TTL = 30


@contextmanager
def writing(nodes: Nodes) -> Iterator[None]:
    """Inserts rows during the block. Each must be accepted, and reach the replica."""
    stopped = Event()

    def insert() -> list[str]:
        replies = []
        while not stopped.wait(0.5):
            replies.append(nodes.sql(0, "insert into t values (1) returning x"))
        return replies

    with ThreadPoolExecutor() as threads:
        inserts = threads.submit(insert)
        try:
            yield
        finally:
            stopped.set()
    replies = inserts.result()
    assert replies and all(replies), f"{replies.count('')} of {len(replies)} inserts failed"
    wait_until("the replica has all rows", lambda: nodes.sql(1, "select count(*) from t") == str(len(replies)))
    print(f"ok the primary accepted all {len(replies)} inserts", flush=True)


def bootstrap(nodes: Nodes) -> None:
    nodes.start(0)
    wait_until("n0 is the primary", lambda: nodes.rest(0, "/primary"))
    nodes.sql(0, "create table t (x int)")
    nodes.start(1)
    wait_until("n1 streams", lambda: nodes.sql(0, "select state from pg_stat_replication") == "streaming")
    wait_until("n1 is a replica", lambda: nodes.rest(1, "/replica"))


def set_pause(nodes: Nodes, is_paused: bool) -> None:
    """Does the work of `patronictl pause --wait`, or of `resume`."""

    def has_noticed(node: int) -> bool:
        return (b'"pause"' in (nodes.rest(node, "/patroni") or b"")) == is_paused

    wait_until("Patroni stores the setting", lambda: nodes.rest(0, "/config", "PATCH", {"pause": is_paused or None}))
    wait_until("both nodes have the setting", lambda: has_noticed(0) and has_noticed(1))


def move(members: Members, nodes: Nodes, options: argparse.Namespace, is_back: bool) -> None:
    """The sleeps stand for a slow operator, and let the leader's lease run out unless it is renewed."""
    if options.guard == "pause":
        set_pause(nodes, True)
    if options.guard == "failsafe":
        wait_until("the primary knows the replica", lambda: b"n1" in (nodes.rest(0, "/failsafe") or b""))
    refusal = "frozen for a move back" if is_back else "corrupt cluster"
    if is_back:
        members.freeze_raftkv()
    else:
        members.move("freeze", "--yes")
    wait_until("a write of Patroni is refused", lambda: refusal in nodes.log(0).read_text())
    time.sleep(options.frozen)
    assert nodes.rest(0, "/primary") and nodes.rest(1, "/replica"), "the roles have changed during the freeze"
    members.kill()
    time.sleep(options.down)
    if is_back:
        members.swap_back()
    else:
        members.start_raftkv()
    members.wait_until_serving()
    if options.guard == "pause":
        set_pause(nodes, False)
    time.sleep(TTL + 5)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("raftkv")
    parser.add_argument("directory", type=Path, help="a new directory for the members")
    parser.add_argument("port", type=int, help="the first of ten ports on loopback")
    parser.add_argument("--frozen", type=float, default=0, help="seconds between the freeze and the swap")
    parser.add_argument("--down", type=float, default=0, help="seconds in which no member runs")
    parser.add_argument("--guard", choices=["pause", "failsafe"], help="Patroni's protection against a demotion")
    parser.add_argument("--back", action="store_true", help="move back to etcd afterwards")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    members = Members(options.raftkv, options.directory, options.port)
    dcs = {"ttl": TTL, "failsafe_mode": options.guard == "failsafe"}
    with members, closing(Nodes(options.port + 6, {"hosts": members.endpoints}, dcs)) as nodes:
        print(f"a failure leaves Patroni's logs in {nodes.directory}", flush=True)
        members.start_etcd()
        bootstrap(nodes)
        started = nodes.sql(0, "select pg_postmaster_start_time()")
        with writing(nodes):
            move(members, nodes, options, is_back=False)
            if options.back:
                move(members, nodes, options, is_back=True)
        assert nodes.rest(0, "/primary") and nodes.rest(1, "/replica"), "the roles have changed"
        assert nodes.sql(0, "select pg_postmaster_start_time()") == started, "the primary was restarted"
        nodes.rest(0, "/switchover", "POST", {"leader": "n0", "candidate": "n1"})
        wait_until("n1 is the primary", lambda: nodes.rest(1, "/primary"))
        print("ok a switchover works after the move")
    shutil.rmtree(nodes.directory)


if __name__ == "__main__":
    main()
