"""One line per check. A failed check does not keep the others from running."""

import traceback
from contextlib import contextmanager

failed = []


@contextmanager
def check(name):
    try:
        yield
    except Exception:
        failed.append(name)
        print(f"FAILED  {name}\n{traceback.format_exc(limit=-3)}")
    else:
        print(f"ok      {name}")


def equal(actual, expected):
    assert actual == expected, f"got {actual!r:.300}, expected {expected!r:.300}"
