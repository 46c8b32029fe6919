#!/usr/bin/env python3
"""Plants the bugs of this folder's tables in a copy of the tree. docs/internals/testing.md describes the tables.

    plant.py check               checks the tables, and that each passage occurs exactly once
    plant.py cargo ARGUMENT...   brings the copy in target/bugs/tree up to date, and runs cargo on it
    plant.py account FOLDER      checks that FOLDER/FINDER lists exactly the bugs that FINDER must find
"""

import functools
import json
import os
import re
import sys
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
TARGET = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target")).resolve()
COPY = TARGET / "bugs" / "tree"
COPIED = (".ci", "*.md", "*.rs", "Cargo.*", "bench", "docs", "packaging", "protocol", "src", "tests", "tools")
FINDERS = ("hunt", "sim", "model_check", "scripted", "system")
TOKEN = re.compile(r"""//[^\n]*|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'|\w+|\S""", re.DOTALL)


class TableError(Exception):
    """A mistake in a table, or a passage that no longer matches its file."""


@dataclass(frozen=True)
class Edit:
    file: str
    passage: str
    broken: str


@dataclass(frozen=True)
class Bug:
    name: str
    breaks: str
    found_by: list[str]
    edits: list[Edit]
    invariant: str = ""
    seed: int = 0

    def variant(self) -> str:
        return self.name.title().replace("-", "")


@dataclass(frozen=True)
class Span:
    """The characters of a file that an edit replaces. It is empty if the edit inserts statements."""

    start: int
    end: int


def tokens(code: str) -> list[re.Match[str]]:
    """Splits Rust into tokens, without comments and without the trailing commas that rustfmt adds and removes."""
    found = [token for token in TOKEN.finditer(code) if not token[0].startswith("//")]
    following = [token[0] for token in found[1:]] + [""]
    return [token for token, after in zip(found, following, strict=False) if token[0] != "," or after not in ")]}"]


@functools.cache
def tokens_of_file(file: str) -> list[re.Match[str]]:
    try:
        return tokens((ROOT / file).read_text())
    except OSError as error:
        raise TableError(f"{file} cannot be read: {error.strerror}") from error


def locate(edit: Edit) -> Span:
    """Finds the only occurrence of the passage, and returns its marked part."""
    passage = edit.passage if "«" in edit.passage else f"«{edit.passage}»"
    if not re.fullmatch("[^«»]*«[^«»]*»[^«»]*", passage):
        raise TableError(f"the passage needs one « before one »: {edit.passage}")
    wanted = tokens(passage.replace("«", " ").replace("»", " "))
    before = sum(token.start() < passage.index("«") for token in wanted)
    through = sum(token.start() < passage.index("»") for token in wanted)

    source = tokens_of_file(edit.file)
    words, wanted_words = [token[0] for token in source], [token[0] for token in wanted]
    starts = [at for at in range(len(words)) if words[at : at + len(wanted)] == wanted_words]
    if len(starts) != 1:
        raise TableError(f"the passage occurs {len(starts)} times in {edit.file}: {edit.passage}")
    first = starts[0]
    start = source[first + before].start()
    return Span(start, source[first + through - 1].end() if through > before else start)


def parse_bug(name: str, fields: dict[str, Any]) -> Bug:
    try:
        edits = [Edit(**edit) for edit in fields.pop("edit", [])]
        bug = Bug(name=name, edits=edits, **fields)
    except TypeError as error:
        raise TableError(f"a key is missing or unknown: {error}") from error
    if not bug.edits:
        raise TableError("it has no edit")
    if not bug.found_by or not set(bug.found_by) <= set(FINDERS):
        raise TableError(f"found_by must list some of {', '.join(FINDERS)}")
    if ("hunt" in bug.found_by) != bool(bug.invariant):
        raise TableError("a bug names an invariant if, and only if, the hunt must find it")
    for edit in bug.edits:
        locate(edit)
    return bug


def read_tables() -> list[Bug]:
    """Returns all bugs, or exits with a list of all mistakes."""
    bugs: dict[str, Bug] = {}
    mistakes = []
    for table in sorted(HERE.glob("*.toml")):
        place = table.relative_to(ROOT)
        try:
            entries = tomllib.loads(table.read_text())
        except tomllib.TOMLDecodeError as error:
            sys.exit(f"{place}: {error}")
        for name, fields in entries.items():
            try:
                if name in bugs:
                    raise TableError("another table has this name too")
                bugs[name] = parse_bug(name, fields)
            except TableError as error:
                mistakes.append(f"{place}: {name}: {error}")
    if mistakes:
        sys.exit("\n".join([*mistakes, "See docs/internals/testing.md#planted-bugs."]))
    return list(bugs.values())


def plant(file: str, edits: list[tuple[Bug, Edit]]) -> str:
    """Wraps each marked part in a switch. A part may lie inside another one, so the wider ones open first."""
    base = "crate" if file.startswith("src/base/") else "base"
    switches = sorted(((locate(edit), bug.variant(), edit.broken) for bug, edit in edits),
                      key=lambda switch: (switch[0].start, switch[0].end > switch[0].start, -switch[0].end))
    openings: dict[int, str] = defaultdict(str)
    closings: dict[int, str] = defaultdict(str)
    for span, variant, broken in switches:
        if span.start == span.end:
            openings[span.start] += f"if {base}::sabotage::Bug::{variant}.is_armed() {{ {broken} }} "
        else:
            openings[span.start] += f"{base}::sabotage!({variant}, "
            closings[span.end] = f", {broken})" + closings[span.end]
    code = (ROOT / file).read_text()
    for at in sorted(openings.keys() | closings.keys(), reverse=True):
        code = code[:at] + closings[at] + openings[at] + code[at:]
    return code


def switch_module(bugs: list[Bug]) -> str:
    entries = ""
    for bug in bugs:
        hunt = f"Some(Hunt {{ invariant: {json.dumps(bug.invariant)}, seed: {bug.seed} }})" if bug.invariant else "None"
        entries += f'    {bug.variant()}, "{bug.name}", {hunt};\n'
    return (HERE / "switch.rs").read_text() + f"\nbugs! {{\n{entries}}}\n"


def changed_files(bugs: list[Bug]) -> dict[str, str]:
    """Returns the files in which the copy differs from the checkout."""
    edits = defaultdict(list)
    for bug in bugs:
        for edit in bug.edits:
            edits[edit.file].append((bug, edit))
    files = {file: plant(file, edits[file]) for file in edits}
    files["src/base/sabotage.rs"] = switch_module(bugs)
    files["src/base/lib.rs"] = (ROOT / "src/base/lib.rs").read_text() + "pub mod sabotage;\n"
    # The client has bugs too, so in the copy it depends on the crate with the switch.
    manifest = (ROOT / "tools/client/Cargo.toml").read_text()
    files["tools/client/Cargo.toml"] = manifest.replace("[dependencies]\n", "[dependencies]\nbase.workspace = true\n")
    return files


def files_below(path: Path) -> Iterator[Path]:
    if path.is_file():
        yield path
    elif path.is_dir() and path.name not in ("target", "node_modules", "__pycache__"):
        for child in path.iterdir():
            yield from files_below(child)


def update_copy(bugs: list[Bug]) -> None:
    """Writes only the files that differ, so that cargo compiles only what has changed since the last time."""
    sources = [path for pattern in COPIED for top in ROOT.glob(pattern) for path in files_below(top)]
    contents = {COPY / path.relative_to(ROOT): path.read_bytes() for path in sources}
    contents |= {COPY / file: text.encode() for file, text in changed_files(bugs).items()}
    for path in set(files_below(COPY)) - contents.keys():
        path.unlink()
    for path, content in contents.items():
        if not path.exists() or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
    for path in sources:
        (COPY / path.relative_to(ROOT)).chmod(path.stat().st_mode)


def run_cargo(command: str, arguments: list[str]) -> None:
    """Runs cargo on the copy. It shares the checkout's intermediate files, but leaves the checkout's programs alone."""
    os.environ["CARGO_BUILD_BUILD_DIR"] = str(TARGET)
    os.environ["CARGO_TARGET_DIR"] = str(TARGET / "bugs")
    os.environ["RUSTC_WORKSPACE_WRAPPER"] = str(HERE / "rustc")
    os.execvp("cargo", ["cargo", command, "--manifest-path", str(COPY / "Cargo.toml"), *arguments])


def account(bugs: list[Bug], folder: Path) -> None:
    """Compares what the tests have recorded with the tables, and exits with a list of the differences."""
    differences = []
    for finder in FINDERS:
        record = folder / finder
        found = set(record.read_text().split()) if record.exists() else set()
        due = {bug.name for bug in bugs if finder in bug.found_by}
        differences += [f"{finder} has not found {name}" for name in sorted(due - found)]
        differences += [f"{finder} has found {name}: add it to found_by" for name in sorted(found - due)]
    if differences:
        sys.exit("\n".join(differences))
    print(f"all {len(bugs)} bugs were found")


def main() -> None:
    match sys.argv[1:]:
        case ["check"]:
            print(f"the passages of {len(read_tables())} bugs match")
        case ["cargo", command, *arguments]:
            update_copy(read_tables())
            run_cargo(command, arguments)
        case ["account", folder]:
            account(read_tables(), Path(folder))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
