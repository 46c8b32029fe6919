"""Random command sequences over a few keys. A seed determines a sequence, except for the clock in absolute deadlines.

The known differences from redis-server, which docs/clients/redis.md lists, are not generated.
"""

import random
import time

import scripts

# Deadlines lie this many seconds apart, so that no key expires during a sequence and GT and LT never see a tie.
TIME_STEP = 1000
KEYS = [b"a", b"b", b"ab", b"a*", b"\xff\0\r\n"]
PATTERNS = ["*", "a*", "?", "a", "*b", "[ab]", "[^a]*", "[a-c]?", "[b-a]", "a\\*", "a[", "\\", "**?", "", b"\xff*"]
SMALL = [0, 1, 1, 2, 7, -1, -3]
LARGE = [2**63 - 1, 2**63 - 2, -(2**63), 2**63, 2**31]
NOT_INTEGERS = ["", "x", "01", "+1", "-0", " 1", "1 ", "1.5", "-"]
TEXTS = ["token", "token", "token", b"\0\xfe\r\n$-1\r\n", "long " * 60]

# A word in lower case is a method of Generator.
COMMON = """
    SET key value | SET key value | SET key value EX seconds | SET key value set_options | SET key value set_options | GET key | GET key
    SETNX key value | SETEX key any_seconds value | PSETEX key any_ms value | GETSET key value | GETDEL key | GETEX key getex_options
    GETRANGE key integer integer | STRLEN key | INCR key | DECR key | INCRBY key integer | DECRBY key integer
    MGET keys | MSET pairs | MSETNX pairs | DEL keys | UNLINK keys | EXISTS keys | TOUCH keys | TYPE key | RENAME key key
    EXPIRE key any_seconds conditions | PEXPIRE key any_ms conditions | EXPIREAT key at conditions | PEXPIREAT key at_ms conditions
    TTL key | PTTL key | EXPIRETIME key | PEXPIRETIME key | PERSIST key | PING | PING value | ECHO value | UNWATCH
"""
OUTSIDE_TRANSACTIONS = "KEYS pattern | SCAN 0 MATCH pattern COUNT 1000 | DBSIZE | FLUSHDB | EXEC | DISCARD"
# The keys of database 0 lie between those of the others, and DBSIZE and KEYS work differently on many keys.
ON_DATABASES = """
    SELECT database | SELECT database | SET neighbour value | SET neighbour value | MSET thousands | DBSIZE | DBSIZE | DBSIZE
    KEYS *777 | KEYS @* | KEYS ? | FLUSHDB | FLUSHDB ASYNC | FLUSHDB NOW | FLUSHDB SYNC
"""
NEIGHBOURS = ["@", "@db1", "@db10", "@db100", "@db16/k", "@db90", "z"]
SCRIPTS = list(scripts.installed())


def forms(text):
    return [form for line in text.strip().splitlines() for form in line.split("|")]


# Lua's numbers and INCRBYFLOAT round large values, so a sequence has either these or large values.
WITH_LARGE = forms(COMMON) + ["APPEND key value"] * 2
WITH_SMALL = forms(COMMON) + ["INCRBYFLOAT key fraction"] * 2 + ["EVAL script"] * 12


def generate(seed):
    """A list of steps. A step is a list of commands: one, or a transaction."""
    generator = Generator(seed)
    return [generator.step() for _ in range(generator.randint(3, 16))]


def generate_on_databases(seed):
    """Like `generate`, for a connection that has all databases to itself."""
    generator = Generator(seed)
    emptied = [[["SELECT", str(database)], ["FLUSHDB"]] for database in reversed(range(16))]
    return [*emptied, *(generator.step_on_databases() for _ in range(40))]


class Generator(random.Random):
    def __init__(self, seed):
        super().__init__(seed)
        self.large = self.random() < 0.5
        self.used_keys = self.sample(KEYS, self.randint(1, 4))
        self.unused_steps = list(range(1, 1000))

    def step(self):
        roll = self.random()
        if roll < 0.8:
            return [self.command()]
        if roll < 0.88:
            return [self.expand(self.choice(forms(OUTSIDE_TRANSACTIONS)))]
        watch = [self.expand("WATCH keys"), *(self.command() for _ in range(self.randint(0, 1)))] if roll < 0.92 else []
        queued = [self.command() for _ in range(self.randint(0, 6))]
        if self.random() < 0.05:
            queued.append(self.expand(self.choice(["MULTI", "WATCH key", "NONSENSE"])))
        return [*watch, ["MULTI"], *queued, ["EXEC" if self.random() < 0.9 else "DISCARD"]]

    def step_on_databases(self):
        roll = self.random()
        if roll < 0.7:
            return [self.expand(self.choice(forms(ON_DATABASES)))]
        if roll < 0.8:
            return [["MULTI"], self.command(), self.expand("SELECT database"), self.command(), [self.choice(["EXEC", "DISCARD"])]]
        # `step` may return a SCAN, whose pages differ between the servers.
        return [self.command()]

    def command(self):
        name, *arguments = self.expand(self.choice(WITH_LARGE if self.large else WITH_SMALL))
        if name != "EVAL" and self.random() < 0.04:
            arguments = self.choice([arguments[:-1], [*arguments, "b"]])
        return [name if self.random() < 0.9 else name.lower(), *arguments]

    def expand(self, form):
        words = []
        for word in form.split():
            made = getattr(self, word)() if word.islower() else word
            words += made if isinstance(made, list) else [made]
        return words

    def some(self, options):
        return self.expand(" ".join(self.sample(options, self.choice([0, 1, 1, 1, 2, 2, 3]))))

    def key(self):
        return self.choice(self.used_keys)

    def keys(self):
        return self.expand("key " * self.randint(1, 3))

    def counted_keys(self):
        keys = self.keys()
        return [len(keys), *keys]

    def pairs(self):
        return self.expand("key value " * self.randint(1, 3))

    def database(self):
        return self.choice([0, 0, 0, 1, 1, 10, 15, 16])

    def neighbour(self):
        return self.choice(NEIGHBOURS)

    def thousands(self):
        start = self.randrange(100_000)
        return [word for number in range(start, start + self.choice([100, 1000, 9000])) for word in (f"many{number}", "v")]

    def pattern(self):
        return self.choice(PATTERNS)

    def value(self):
        return self.integer() if self.random() < 0.6 else self.choice(TEXTS)

    def integer(self):
        return self.choice(self.choice([SMALL, SMALL, SMALL, LARGE if self.large else SMALL, NOT_INTEGERS]))

    def amount(self):
        return self.randint(1, 2)

    def fraction(self):
        """Exact in binary: the precision of redis-server's `long double` depends on the processor."""
        return self.choice(["0.5", "-1.25", "3", "2e2", ".5", "1.", "-0", "nan", "x", "", " 1"])

    def seconds(self):
        return TIME_STEP * self.unused_steps.pop(self.randrange(len(self.unused_steps)))

    def ms(self):
        return 1000 * self.seconds()

    def any_seconds(self):
        return self.seconds() if self.random() < 0.8 else self.choice([0, -1, "x", "1.5", 2**63 - 1])

    def any_ms(self):
        return self.ms() if self.random() < 0.8 else self.choice([0, -1, "", 2**63])

    def future(self):
        return int(time.time()) + self.seconds()

    def future_ms(self):
        return 1000 * self.future()

    def at(self):
        return self.future() if self.random() < 0.8 else self.choice([0, -1])

    def at_ms(self):
        return 1000 * self.at()

    def extension(self):
        """Replaces a lock's TTL, or extends it so far that the sum equals no other deadline."""
        return self.choice([[self.ms(), 1], [1000 * TIME_STEP * 1000, 0]])

    def conditions(self):
        return self.some(["NX", "XX", "GT", "LT"])

    def set_options(self):
        return self.some(["NX", "XX", "GET", "KEEPTTL", "EX any_seconds", "PX any_ms", "EXAT at", "PXAT at_ms"])

    def getex_options(self):
        return self.some(["PERSIST", "EX seconds", "PX ms", "EXAT future", "PXAT future_ms"])

    def script(self):
        text, arguments = self.choice(SCRIPTS)
        return [text, *self.expand(arguments)]
