"""Measures a row, at each size on new servers of raftkv and of the other system in turns."""
import contextlib
import itertools
import multiprocessing
import signal
import statistics
import time
from collections.abc import Iterator
from dataclasses import dataclass
from http.client import HTTPException
from multiprocessing.connection import Connection

from ports import Refused, field
from rows import Renewed, Row, Work
from stores import Store

ROUNDS = 3
TURN_S = 0.08
# No further round starts after this time.
ROUNDS_S = 1.5
# etcd commits its writes to its file every 100 ms. Those of a preparation must not count for the work after it.
COMMIT_S = 0.11
READER_PAUSE_S, WRITER_PAUSE_S = 0.002, 0.005
STOP_SIGNALS = signal.SIGHUP, signal.SIGINT, signal.SIGTERM
WAIT_GOAL_MS = 10


@dataclass
class Cost:
    """The figures of one system at one size. The times are those of one call."""

    cpu_ms: float
    latency_ms: float
    server_mib: float
    command_mib: float | None
    read_wait_ms: float
    write_wait_ms: float


@dataclass
class Turn:
    cpu_ms: float
    latencies_ms: list[float]


def measure(program: str, row: Row) -> list[list[Cost]]:
    """Returns for each size the cost for raftkv, and then that for the other system if the row has one."""
    with contextlib.ExitStack() as stack:
        systems = list(filter(None, ("raftkv", row.other)))
        stores = {n: [stack.enter_context(Store(name, program, row.setup)) for name in systems] for n in row.sizes}
        # All stores start at once, because their first elections take longer than most measurements.
        for step in Store.start, Store.await_leader:
            for store in itertools.chain(*stores.values()):
                step(store)
        return [measure_size(row, size, stores[size]) for size in row.sizes]


def measure_size(row: Row, size: int, stores: list[Store]) -> list[Cost]:
    preparations = filter(None, (row.prepare, row.counterpart))
    works = {}
    for store, prepare in zip(stores, preparations, strict=True):
        with blaming(store):
            works[store] = prepare(store, size)
    turns = {store: [] for store in stores} if row.runs_once else take_rounds(works)
    costs = [conclude(store, work, turns[store]) for store, work in works.items()]
    for store in stores:
        store.close()
    return costs


@contextlib.contextmanager
def blaming(store: Store) -> Iterator[None]:
    """Turns a failure into a `Refused` that names the system."""
    try:
        yield
    except (Refused, OSError, EOFError, HTTPException) as error:
        raise Refused(f"{store.system}: {str(error) or repr(error)}") from error


def take_rounds(works: dict[Store, Work]) -> dict[Store, list[Turn]]:
    for store, work in works.items():
        if not isinstance(work, Renewed):
            with blaming(store):
                work()  # This fills the caches, also the client's.
    time.sleep(COMMIT_S)
    turns: dict[Store, list[Turn]] = {store: [] for store in works}
    order, deadline = list(works), time.monotonic() + ROUNDS_S
    for _ in range(ROUNDS):
        for store in order:
            with blaming(store):
                renew(store, works[store])
                turns[store].append(take_turn(store, works[store], TURN_S))
        order.reverse()
        if time.monotonic() > deadline:
            break
    return turns


def conclude(store: Store, work: Work, turns: list[Turn]) -> Cost:
    """Takes one more turn with bystanders. They add CPU time, so that turn counts only if it is the only one."""
    store.commands_mib = []
    last, waits_ms = take_watched_turn(store, work, TURN_S if turns else 0)
    # A wait that the work causes comes again, unlike a stall of the machine.
    if turns and max(waits_ms) > WAIT_GOAL_MS:
        waits_ms = list(map(min, waits_ms, take_watched_turn(store, work, TURN_S)[1]))
    turns = turns or [last]
    cpu_ms = statistics.median(turn.cpu_ms for turn in turns)
    latency_ms = statistics.median(latency for turn in turns for latency in turn.latencies_ms)
    return Cost(cpu_ms, latency_ms, store.peak_mib(), max(store.commands_mib, default=None), *waits_ms)


def take_watched_turn(store: Store, work: Work, seconds: float) -> tuple[Turn, list[float]]:
    with blaming(store):
        renew(store, work)
        with bystanders(store) as waits_ms:
            turn = take_turn(store, work, seconds, awaits_quiet=False)
    return turn, waits_ms


def renew(store: Store, work: Work) -> None:
    if isinstance(work, Renewed):
        work.renew()
        time.sleep(COMMIT_S if store.system == "etcd" else 0)
    store.await_quiet()


def take_turn(store: Store, work: Work, seconds: float, awaits_quiet: bool = True) -> Turn:
    """Repeats the work for this long, unless it must be renewed first."""
    deadline = time.perf_counter() + (0 if isinstance(work, Renewed) else seconds)
    before, latencies_ms = store.cpu_seconds(), list[float]()
    while not latencies_ms or time.perf_counter() < deadline:
        began = time.perf_counter()
        work()
        latencies_ms.append(1000 * (time.perf_counter() - began))
    if awaits_quiet:
        store.await_quiet()
    cpu_ms = 1000 * (store.cpu_seconds() - before) / len(latencies_ms)
    if isinstance(work, Renewed):
        work.check()
    return Turn(cpu_ms, latencies_ms)


@contextlib.contextmanager
def bystanders(store: Store) -> Iterator[list[float]]:
    """Runs a reader and a writer. Afterwards, the list has the longest wait of each in ms."""
    context, pipes, waits_ms = multiprocessing.get_context("fork"), [], list[float]()
    with contextlib.ExitStack() as stack:
        for is_writer in False, True:
            own, theirs = context.Pipe()
            process = context.Process(target=stand_by, args=(store, is_writer, theirs))
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
            theirs.close()
            own.recv()
            pipes.append(own)
        yield waits_ms
        for pipe in pipes:
            pipe.send("stop")
        waits_ms += [pipe.recv() for pipe in pipes]


def stand_by(store: Store, is_writer: bool, parent: Connection) -> None:
    """Makes small requests until the parent asks for the longest wait."""
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_DFL)
    request, longest = small_request(store, is_writer), 0.0
    request()
    parent.send("ready")
    while not longest or not parent.poll(WRITER_PAUSE_S if is_writer else READER_PAUSE_S):
        began = time.perf_counter()
        # A node may refuse a request that has waited for seconds. That wait counts too.
        with contextlib.suppress(Refused):
            request()
        longest = max(longest, time.perf_counter() - began)
    parent.send(1000 * longest)


def small_request(store: Store, is_writer: bool) -> Work:
    if not store.etcd:
        redis = store.resp()
        return lambda: redis.call([b"SET", b"bystander", b"v"] if is_writer else [b"GET", b"bystander"])
    # The read is serializable, so it shows a busy thread, and not the writes before it in the log.
    etcd, name = store.grpc(), field(1, b"bystander")
    return lambda: etcd.call("KV/Put", name) if is_writer else etcd.call("KV/Range", name + field(7, 1))
