"""Running programs, and waiting for conditions."""

import http.client
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")


class CheckError(Exception):
    """Something is not as it should be, perhaps only for now."""


# The errors that a condition may raise while it does not hold yet.
TRANSIENT = (CheckError, OSError, http.client.HTTPException, subprocess.TimeoutExpired)


def expect(found: object, wanted: object, what: str) -> None:
    if found != wanted:
        raise CheckError(f"{what}: {found!r} instead of {wanted!r}")


def run(argv: Sequence[str | Path], seconds: float = 60) -> str:
    """Returns the output of a program that must succeed."""
    done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=seconds, check=False)
    if done.returncode != 0:
        raise CheckError(f"`{' '.join(map(str, argv))}` exited with {done.returncode}: {done.stderr[-400:]}")
    return done.stdout


def eventually(action: Callable[[], T], seconds: float = 60) -> T:
    """Repeats an action until it raises no error. After the given time, its last error is final."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return action()
        except TRANSIENT:
            if time.monotonic() > deadline:
                raise
        time.sleep(1)


def write(path: Path, text: str) -> None:
    """Replaces a file in one step, because the kubelet reads its manifests at any time."""
    path.parent.mkdir(parents=True, exist_ok=True)
    unfinished = path.with_name(f".{path.name}.tmp")
    unfinished.write_text(text)
    unfinished.replace(path)
