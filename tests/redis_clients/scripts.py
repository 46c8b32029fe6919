"""The Lua scripts of the installed libraries. redis-server runs them as Lua, which makes it the reference for raftkv's translations."""

import re

from servers import INSTALLED

PYTHON, JAVASCRIPT, WHOLE = r'"""(.*?)"""', r"[=:] `(.*?)`", r"\A.*"
CALLED = r"\(`(.*?)`"
LOCK = ["1 key value", "1 key value extension", "1 key value ms"]
# A file, the pattern of its string literals, and for each script in it the arguments, in the notation of sequences.py.
SOURCES = [
    ("requirements/redis/lock.py", PYTHON, LOCK),
    ("requirements/valkey/lock.py", PYTHON, LOCK),
    ("requirements/django_redis/client/default.py", PYTHON, ["1 key amount", "1 key integer"]),
    ("requirements/limits/resources/redis/lua_scripts/incr_expire.lua", WHOLE, ["1 key seconds amount"]),
    ("requirements/pottery/redlock.py", r"register_script\('''(.*?)'''", ["1 key value", "1 key value ms", "1 key value"]),
    ("node_modules/redis-semaphore/lib/mutex/refresh.js", CALLED, ["1 key value ms"]),
    ("node_modules/redis-semaphore/lib/mutex/release.js", CALLED, ["1 key value"]),
    ("node_modules/rate-limit-redis/dist/index.mjs", JAVASCRIPT, ["1 key ms", "1 key"]),
    ("node_modules/rate-limiter-flexible/lib/RateLimiterRedis.js", JAVASCRIPT, ["1 key amount seconds 20 60"]),
    ("node_modules/redlock/redlock.js", JAVASCRIPT, ["counted_keys value ms", "counted_keys value", "counted_keys value ms"]),
]


class Script(str):
    """A script's text. Reports show its origin instead."""

    def __repr__(self):
        return f"<{self.origin}>"


def installed():
    for path, literal, arguments in SOURCES:
        texts = [text for text in re.findall(literal, (INSTALLED / path).read_text(), re.DOTALL) if "redis.call" in text]
        for number, (text, form) in enumerate(zip(texts, arguments, strict=True), 1):
            script = Script(text.replace("\\\n", ""))
            script.origin = f"script {number} of {path.split('/')[1]}"
            yield script, form
