"""Runs one scenario: run.py DIRECTORY life|move. `.ci/kubeadm` provides the namespaces and the programs.

This must be process 1 of new PID, network and mount namespaces. Its exit then removes everything that it started.
"""

import os
import sys
import time
from pathlib import Path

from machine import create_bridge
from move import Move
from scenario import Scenario
from support import TRANSIENT, expect, run

SCENARIOS = {"life": Scenario, "move": Move}


def main(work: Path, name: str) -> int:
    expect((os.getpid(), run(["ip", "-oneline", "address"])), (1, ""), "the process id and the addresses")
    (work / "logs").mkdir()
    create_bridge()
    scenario = SCENARIOS[name](work)
    for step in scenario.steps():
        began = time.monotonic()
        try:
            step()
            scenario.check_no_incidents()
        except TRANSIENT as error:
            print(f"FAILED {step.__name__}: {error}", flush=True)
            return 1
        print(f"ok {step.__name__} ({time.monotonic() - began:.0f} s)", flush=True)
    return 0


if __name__ == "__main__":
    # The threads of the kubelets never end.
    os._exit(main(Path(sys.argv[1]), sys.argv[2]))
