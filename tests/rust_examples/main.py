"""Runs the Rust examples of the manual and of the crate. Usage: main.py RAFTKV BUILD-DIRECTORY WORD"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from scenarios import EXAMPLES, SCENARIOS
from stage import Stage

ROOT = Path(__file__).resolve().parents[2]
PAGES = [*sorted((ROOT / "docs").rglob("*.md")), ROOT / "README.md", ROOT / "tools/client/README.md"]
# The scenarios mostly wait, and each has its own cluster.
AT_ONCE = 4


def blocks(page, language):
    return re.findall(rf"^```{language}\n(.*?)^```", page.read_text(), re.S | re.M)


def examples():
    """Returns each scenario's program. Fails unless the programs and the scenarios match one to one."""
    pages = [page for page in PAGES if "internals" not in page.parts]
    # The other blocks are excerpts of the files, which tests/tidy checks.
    programs = [(page, code) for page in pages for code in blocks(page, "rust") if "fn main" in code]
    programs += [(file, file.read_text()) for file in (ROOT / EXAMPLES).glob("*.rs")]
    left = [(path.relative_to(ROOT).as_posix(), code) for path, code in programs]
    found = {}
    for scenario, (page, words) in SCENARIOS.items():
        matches = [(own, code) for own, code in left if own == page and words in code]
        assert len(matches) == 1, f"{len(matches)} examples of {page} contain {words}"
        left.remove(matches[0])
        found[scenario] = matches[0][1]
    assert not left, f"these examples have no scenario: {left}"
    return found


def build(project, codes):
    """Makes a project from the page's dependencies, with one program for each example."""
    dependencies = "".join(blocks(ROOT / "docs/clients/rust.md", "toml")).replace('"URL"', f'"{ROOT.as_uri()}"')
    for folder in ["src/bin", "tests"]:
        shutil.rmtree(project / folder, ignore_errors=True)
        (project / folder).mkdir(parents=True)
    head = '[package]\nname = "examples"\nedition = "2024"\n[workspace]\n[profile.dev]\ndebug = false\n'
    (project / "Cargo.toml").write_text(head + dependencies)
    # This keeps the tested versions of the crates that the workspace has too, and forgets the commit of the last run.
    shutil.copy(ROOT / "Cargo.lock", project)
    for scenario, code in codes.items():
        folder = "src/bin" if "fn main" in code else "tests"
        (project / folder / f"{scenario.__name__}.rs").write_text("#![deny(warnings)]\n" + code)
    subprocess.run(["cargo", "build", "--quiet", "--bins", "--test", "*"], cwd=project, check=True)


def run(scenario, project):
    began = time.monotonic()
    with tempfile.TemporaryDirectory() as directory:
        stage = Stage(Path(directory), project, scenario.__name__)
        try:
            scenario(stage)
        except Exception:
            print(f"FAILED {scenario.__name__}\n{traceback.format_exc()}{stage.outputs()}")
            return False
        finally:
            stage.clear()
    print(f"ok     {scenario.__name__}, {time.monotonic() - began:.0f} s")
    return True


def main():
    raftkv, project, word = Path(sys.argv[1]), Path(sys.argv[2]).resolve(), sys.argv[3]
    os.environ["CARGO_TARGET_DIR"] = str(project / "target")
    os.environ["RAFTKV_PROFILE"] = "none"
    build(project, examples())
    with tempfile.TemporaryDirectory() as programs, ThreadPoolExecutor(AT_ONCE) as pool:
        Path(programs, "raftkv").symlink_to(raftkv)
        os.environ["PATH"] = programs + os.pathsep + os.environ["PATH"]
        chosen = [scenario for scenario in SCENARIOS if word in scenario.__name__]
        assert chosen, f"no scenario is named after {word}"
        results = list(pool.map(lambda scenario: run(scenario, project), chosen))
    sys.exit(0 if all(results) else 1)


main()
