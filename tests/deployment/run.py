"""Runs one part of .ci/kubernetes: run.py PART. All parts but `chart` need a host of tests/hosts."""

import importlib
import os
import sys
import tempfile
from pathlib import Path


def main(part):
    assert part == "chart" or Path("/run/raftkv-host").exists(), "use .ci/kubernetes to run this part"
    with tempfile.TemporaryDirectory(dir=os.environ.get("STATE")) as work:
        os.environ["HOME"] = work
        importlib.import_module(f"parts.{part}").test(Path(work))


if __name__ == "__main__":
    main(*sys.argv[1:])
