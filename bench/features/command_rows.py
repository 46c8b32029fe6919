"""The rows of the command line, beside etcdctl. The commands are built on the Rust client, so they measure it too."""
import json
import shutil
import subprocess
import time

from etcd_rows import PASSWORD, leased, require_logins
from ports import Refused, base64_of, field, integer, revision
from rows import ALL, PREFIX, Prepare, Renewed, Work, expect, expect_in, filled, key, pair, row, value
from stores import START_TIMEOUT_S, Store

FOLDER, KEY = PREFIX.decode(), key(0).decode()
# The usual size of a store whose keys a command reads or writes.
KEYS = 3000


def printing(words: str, wanted: bytes, times: int | None = 1, stdin: bytes = b"", first: str = "") -> Prepare:
    """A command for a store with N keys, after the command `first`. It prints `wanted` so many times, or else N."""

    def prepare(store: Store, size: int) -> Work:
        filled(store, size)
        if first:
            store.run(first)
        return lambda: expect_in(store.run(words, stdin), wanted, size if times is None else times)

    return prepare


def flat(name: str, ours: Prepare, theirs: Prepare | bool = False, has_tls: bool = False) -> None:
    """A command whose job does not grow with the store."""
    row("command", f"{name} among N keys", 1000, theirs, growth=1, has_tls=has_tls)(ours)


def linear(name: str, ours: Prepare, theirs: Prepare | bool = False) -> None:
    row("command", name, KEYS, theirs)(ours)


def logged_in(words: str) -> Prepare:
    def prepare(store: Store, size: int) -> Work:
        filled(store, size)
        require_logins(store)
        (store.directory / "password").write_bytes(PASSWORD)
        return lambda: expect_in(store.run(f"{words} get {KEY}"), value(0))

    return prepare


GET = printing(f"get {KEY}", value(0))
flat("get", GET, True)
flat("TLS: get", GET, True, has_tls=True)
flat("login: get", logged_in("--user app --password-file password"), logged_in(f"--user app:{PASSWORD.decode()}"))
flat("put", printing(f"update {KEY} -", b"revision", stdin=value(1)), printing(f"put {KEY}", b"OK", stdin=value(1)))
flat(
    "transaction",
    printing("transaction -o json", b'"held":true', stdin=json.dumps(
        {"if": [{"key": KEY, "exists": True}], "then": [{"op": "update", "key": KEY, "value": "v"}]}
    ).encode()),
    printing("txn", b"SUCCESS", stdin=f'version("{KEY}") > "0"\n\nput {KEY} v\n\n\n'.encode()),
)
flat("lock", printing("lock job -- echo held", b"held"), True)
flat("election", printing("elect main address -- echo elected", b"elected"))
flat("inspect: status", printing("status", b"all is well"), printing("endpoint status --cluster", b"http", 3))
flat("inspect: member list", printing("member list", b"leader"), printing("member list", b"started", 3))
flat("inspect: history", printing(f"history {KEY} -o json", b'"revision"'))
flat("inspect: explain", printing(f"explain get {KEY}", b"in transit"))
flat("inspect: clients", printing("clients -o json", b'"clients"'))
flat("inspect: top", printing("top --once -o json", b'"clients"'))

linear("range of N keys", printing(f"scan {FOLDER}", PREFIX, None), printing(f"get --prefix {FOLDER}", PREFIX, None))
linear(
    "export N keys",
    printing(f"export {FOLDER}", PREFIX, None),
    printing(f"get --prefix {FOLDER} -w json", base64_of(PREFIX).encode(), None),
)
linear("inspect: verify N keys", printing("verify", b"are equal"), printing("endpoint hashkv --cluster", b"http", 3))
linear("inspect: ls of N keys in 256 folders", printing(f"ls {FOLDER}", b"/ff/"))
linear("inspect: usage of N keys", printing(f"usage {FOLDER}", b"/ff/"))
linear("backup: export its N keys", printing(f"export {FOLDER} --backup b", PREFIX, None, first="snapshot save b"))
linear(
    "backup: verify N keys",
    printing("snapshot verify b -o json", b'"keys":', first="snapshot save b"),
    printing("snapshot status b -w json", b"totalKey", first="snapshot save b"),
)


@row("command", "inspect: doctor among N keys", 1000, False, growth=1)
def doctor(store: Store, size: int) -> Work:
    filled(store, size)
    # Exit code 9 reports a problem of the machine, which is an answer too.
    return lambda: expect_in(store.run("doctor -o json", exit_codes=(0, 9)), b'"checks"')


@row("command", "inspect: diff of N changes", KEYS, False)
def diff(store: Store, size: int) -> Work:
    before = revision(store.grpc().call("KV/Put", field(1, b"first")))
    filled(store, size)
    return lambda: expect_in(store.run(f"history diff {FOLDER} --from {before}"), b"+++ " + PREFIX, size)


@row("command", "lease: list N", 100)
def leases(store: Store, size: int) -> Work:
    leased(store, size)
    return lambda: expect_in(store.run("lease list"), b"\n", size + 1)


@row("command", "watch: replay N changes", KEYS)
def watch(store: Store, size: int) -> Work:
    before = revision(store.grpc().call("KV/Put", field(1, b"first")))
    filled(store, size)
    words = f"--from {before}" if store.system == "raftkv" else f"--prefix --rev {before + 1}"

    def work() -> None:
        with subprocess.Popen(
            store.command(f"watch {FOLDER} {words}"), env=store.environment, stdout=subprocess.PIPE
        ) as process:
            assert process.stdout
            lines = (line for line in process.stdout if PREFIX in line)
            events = sum(1 for _ in zip(range(size), lines, strict=False))
            process.kill()
        expect(events, size)

    return work


def expect_keys(store: Store, count: int) -> None:
    expect(integer(store.grpc().call("KV/Range", ALL + field(9, 1)), 4), count)


@row("command", "import N keys", KEYS, False)
def import_keys(store: Store, size: int) -> Work:
    etcd = filled(store, size)
    (store.directory / "keys").write_bytes(store.run(f"export {FOLDER}"))
    return Renewed(
        lambda: etcd.call("KV/DeleteRange", ALL), lambda: store.run("import keys"), lambda: expect_keys(store, size)
    )


@row("command", "undo a removal of N keys", KEYS, False)
def undo(store: Store, size: int) -> Work:
    etcd, removals = filled(store, size), list[int]()
    return Renewed(
        lambda: removals.append(revision(etcd.call("KV/DeleteRange", ALL))),
        lambda: store.run(f"undo {removals.pop()} --yes"),
        lambda: expect_keys(store, size),
    )


def expect_data(store: Store, name: str, size: int) -> None:
    """Checks that a file, or the files of a directory, can hold the values, which do not compress."""
    path = store.directory / name
    stored = sum(file.stat().st_size for file in (path, *path.rglob("*")))
    expect(stored > 500 * size, True)


@row("command", "backup: save N keys", KEYS)
def save(store: Store, size: int) -> Work:
    etcd = filled(store, size)
    # A write keeps a server from sending a snapshot that it has stored.
    return Renewed(
        lambda: etcd.call("KV/Put", pair(0)),
        lambda: store.run("snapshot save b"),
        lambda: expect_data(store, "b", size),
    )


@row("command", "backup: restore N keys", KEYS)
def restore(store: Store, size: int) -> Work:
    filled(store, size)
    store.run("snapshot save b")
    words = "snapshot restore b " + ("--id 0 --data new" if store.system == "raftkv" else "--data-dir new")
    return Renewed(
        lambda: shutil.rmtree(store.directory / "new", ignore_errors=True),
        lambda: store.run(words),
        lambda: expect_data(store, "new", size),
    )


@row("command", "backup: archive N keys", KEYS, False)
def archive(store: Store, size: int) -> Work:
    filled(store, size)

    def work() -> None:
        bases, deadline = store.log().count("stored a base"), time.monotonic() + START_TIMEOUT_S
        archiver = store.spawn(store.command("archive run archive"))
        while store.log().count("stored a base") == bases:
            if archiver.poll() is not None or time.monotonic() > deadline:
                raise Refused(store.log()[-500:])
            time.sleep(0.002)
        archiver.kill()
        archiver.wait()
        expect_data(store, "archive", size)

    return Renewed(lambda: shutil.rmtree(store.directory / "archive", ignore_errors=True), work)
