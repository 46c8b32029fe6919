"""The same random sequences against raftkv and redis-server give the same replies. A difference is shrunk to a short case.

A sequence is sent in one piece, so the order within a pipeline is tested too. Sixteen run at a time, one per database, spread over all nodes.
A few further sequences use all databases, and run one at a time.
"""

from contextlib import ExitStack

from report import check
from sequences import KEYS, TIME_STEP, generate, generate_on_databases
from servers import PATIENT, Cluster, Redis
from wire import Connection, encode

DATABASES = 16
DIFFERENCES_SHOWN = 5
WORDS_SHOWN = 20
# One sequence on all databases runs for this many others.
SEQUENCES_PER_LARGE = 50
FINAL_STATE = [["MGET", *KEYS], *(["PTTL", key] for key in KEYS)]
# Commands that return a time, and their units per second.
TIMES = {"TTL": 1, "EXPIRETIME": 1, "PTTL": 1000, "PEXPIRETIME": 1000, "EVAL of a time": 1000}


def run(options):
    with Cluster(options.raftkv, [*PATIENT, "--redis-flush-db0"]) as cluster, Redis() as redis, ExitStack() as stack:
        ports = [(cluster.port(db % cluster.size), redis.base) for db in range(DATABASES)]
        lanes = [Lane(db, [stack.enter_context(Connection(port)) for port in pair]) for db, pair in enumerate(ports)]
        with check(f"{options.sequences:,} sequences from seed {options.seed} give the replies of redis-server"):
            differences = compare(lanes, range(options.seed, options.seed + options.sequences))
            assert not differences, "\n".join(["", *differences])
        with check("so do sequences on all databases"):
            for seed in range(options.seed, options.seed + options.sequences, SEQUENCES_PER_LARGE):
                lane, steps = lanes[seed % cluster.size], generate_on_databases(seed)
                lane.send(2, steps)
                difference = lane.difference()
                assert not difference, f"differential --seed {seed} --sequences 1:\n{shrink(lane, 2, steps, difference)}"
        with check("all nodes have the same state"):
            cluster.verify()


def compare(lanes, seeds):
    differences = []
    for start in range(0, len(seeds), DATABASES):
        cases = [(seed, lanes[seed % DATABASES], 2 + seed // DATABASES % 2, generate(seed)) for seed in seeds[start : start + DATABASES]]
        for _, lane, protocol, steps in cases:
            lane.send(protocol, steps)
        for seed, lane, protocol, steps in cases:
            if difference := lane.difference():
                case = shrink(lane, protocol, steps, difference)
                differences.append(f"differential --seed {seed} --sequences 1 (RESP{protocol}, database {lane.db}):\n{case}")
            if len(differences) == DIFFERENCES_SHOWN:
                return differences
    return differences


class Lane:
    """One database, and a connection to each server: raftkv first."""

    def __init__(self, db, connections):
        self.db, self.connections, self.commands = db, connections, []

    def send(self, protocol, steps):
        self.commands = [command for step in steps for command in step] + FINAL_STATE
        data = encode([["RESET"], ["HELLO", protocol], ["SELECT", self.db], ["FLUSHDB"], *self.commands])
        for connection in self.connections:
            connection.send(data)

    def difference(self):
        """Reads all replies. Describes the sequence up to the first difference, if there is one."""
        queued = []
        for index, (command, ours, theirs) in enumerate(zip(self.commands, *map(self.replies, self.connections))):
            name = command[0].upper()
            if any(getattr(word, "origin", None) == "script 1 of pottery" for word in command):
                name = "EVAL of a time"
            if not same(name, ours, theirs, queued):
                lines = [" ".join([words[0], *(f"{word!r:.40}" for word in words[1:WORDS_SHOWN])]) for words in self.commands[: index + 1]]
                return "\n".join(f"    {line}" for line in [*lines, f"  raftkv: {ours}", f"  redis:  {theirs}"])
            if theirs == ("+", b"QUEUED"):
                queued.append(name)
            elif name in ("EXEC", "DISCARD"):
                queued = []
        return None

    def replies(self, connection):
        preparation = [connection.read() for _ in range(4)]
        assert all(reply.kind != "-" for reply in preparation), preparation
        return [connection.read() for _ in self.commands]


def same(name, ours, theirs, queued=()):
    """Whether two replies are identical, apart from the exceptions listed here."""
    if ours == theirs:
        return True
    if ours.kind != theirs.kind or None in (ours.value, theirs.value):
        return False
    kind, ours, theirs = ours.kind, ours.value, theirs.value
    if kind == ":" and name in TIMES:
        # The servers execute a command at different moments.
        return min(ours, theirs) > 0 and abs(ours - theirs) < TIMES[name] * TIME_STEP / 10
    if kind == "-" and name.startswith("EVAL"):
        # redis-server adds the line of the script.
        return theirs.startswith(ours + b" script: ")
    if kind != "*" or len(ours) != len(theirs):
        return False
    if name == "KEYS":
        # raftkv returns keys in order.
        return ours == sorted(theirs)
    # The scripts that return an array return a count and a time.
    elements = {"EXEC": queued, "SCAN": ["cursor", "KEYS"], "EVAL": ["count", "PTTL"]}.get(name, ())
    return len(elements) == len(ours) and all(map(same, elements, ours, theirs))


def shrink(lane, protocol, steps, difference):
    while True:
        for candidate in shorter(steps):
            lane.send(protocol, candidate)
            if found := lane.difference():
                steps, difference = candidate, found
                break
        else:
            return difference


def shorter(steps):
    """Yields the sequence without one of its halves, one step, or one command of a transaction."""
    if half := len(steps) // 2:
        yield from (steps[:half], steps[half:])
    for at in range(len(steps)):
        yield steps[:at] + steps[at + 1 :]
    for at, step in enumerate(steps):
        for dropped in range(len(step) - 1):
            yield [*steps[:at], step[:dropped] + step[dropped + 1 :], *steps[at + 1 :]]
