"""The rows of the native port. Beside each, etcd does the same job through gRPC."""
import itertools
import struct

import etcd_rows
from ports import GET, SCAN, WATCH, Native, command, sized, step, update
from rows import ALL, END, PREFIX, Renewed, Work, expect, expect_in, filled, key, row, value
from stores import Store

RANGE = sized(PREFIX) + sized(END)


def connected(store: Store, keys: int = 0) -> Native:
    filled(store, keys)
    return Native(store.connect(store.native))


@row("native", "TLS: get among N keys", 1000, etcd_rows.get, growth=1, has_tls=True)
@row("native", "get among N keys", 1000, etcd_rows.get, growth=1)
def get(store: Store, size: int) -> Work:
    native, numbers = connected(store, size), itertools.cycle(range(size))
    return lambda: expect_in(native.call(GET, sized(key(n := next(numbers)))), value(n))


@row("native", "put among N keys", 1000, etcd_rows.put, growth=1)
def put(store: Store, size: int) -> Work:
    native, commands = connected(store, size), [update(key(n), value(n)) for n in range(100)]
    for each in commands:
        native.write(each)
    requests = itertools.cycle(commands)
    return lambda: native.write(next(requests))


@row("native", "N clients put", 50, etcd_rows.many_put)
def many_put(store: Store, size: int) -> Work:
    clients = {Native(store.native): update(key(n), value(n)) for n in range(size)}

    def work() -> object:
        for client, request in clients.items():
            client.begin_write(request)
        return [client.finish() for client in clients]

    return work


def etcd_range(store: Store, size: int) -> Work:
    etcd = filled(store, size)
    return lambda: expect_in(etcd.call("KV/Range", ALL), PREFIX, size)


@row("native", "range of N keys", 1000, etcd_range)
def scan(store: Store, size: int) -> Work:
    native = connected(store, size)

    def work() -> None:
        page = native.call(SCAN, bytes(32) + RANGE)
        keys = page.count(PREFIX)
        while page[0] & 1:
            resume = page[page.rindex(PREFIX) :]
            page = native.call(SCAN, b"\x01" + bytes(7) + page[4:28] + sized(resume) + sized(END))
            keys += page.count(PREFIX) - 1
        expect(keys, size)

    return work


@row("native", "range: delete N keys", 1000, etcd_rows.delete)
def delete(store: Store, size: int) -> Work:
    native, request = connected(store), command(22, [], [step(67, PREFIX, END)])
    return Renewed(lambda: filled(store, size), lambda: expect_in(native.write(request), struct.pack("<Q", size)))


@row("native", "watch: a put reaches N clients", 50, etcd_rows.watchers)
def watchers(store: Store, size: int) -> Work:
    writer, request, clients = connected(store), update(key(0), value(0)), [Native(store.native) for _ in range(size)]
    for client in clients:
        client.send(WATCH, bytes(20) + RANGE)
        client.await_events(1, counts_frames=True)

    def work() -> None:
        writer.write(request)
        for client in clients:
            client.await_events(1)

    return work
