"""Runs one scenario: run.py life|move. `.ci/kubeadm` provides the site, its three hosts and the images."""

import sys
import time
from pathlib import Path

from life import Life
from move import Move
from support import expect

SCENARIOS = {"life": Life, "move": Move}


def main(name: str) -> None:
    expect(Path("/run/raftkv-site").exists(), True, "the site of .ci/kubeadm")
    scenario = SCENARIOS[name]()
    for step in scenario.steps():
        began = time.monotonic()
        step()
        scenario.check_no_crashes()
        print(f"ok {step.__name__} ({time.monotonic() - began:.0f} s)", flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
