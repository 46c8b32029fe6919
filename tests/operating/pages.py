"""Reads the commands, their output and the settings from the pages in docs/operating."""

import re
import textwrap
from dataclasses import dataclass, field
from pathlib import Path

FOLDER = Path(__file__).resolve().parents[2] / "docs/operating"

# The parts of an output that differ between runs: ids and serial numbers, quantities, numbers, and who leads.
VARYING = [
    (r"(?i)\b(?=[a-f]*\d)[0-9a-f]{8,}\b|(?<=begin with )\w+", "0"),
    (r"\b[\d.]+ (?:[KMG]iB|B|[mµu]?s|m|h|d)\b(?: \d+ [smh]\b)?", "QUANTITY"),
    (r"\d+", "0"),
    (r"\b(?:leader|follower)\b", "ROLE"),
    (r"\s+", " "),
]

# The places of the commands and settings that were used, as "page.md:line".
followed: set[str] = set()


@dataclass
class Command:
    place: str
    text: str
    output: list[str] = field(default_factory=list)

    def line_missing_from(self, output: str) -> str | None:
        """The lines that the page shows must come in its order. The page may leave out lines, and their ends."""
        rest = shape(output)
        for line in self.output:
            if line.strip() not in ("", "..."):
                _, found, rest = rest.partition(shape(line.removesuffix("...")))
                if not found:
                    return line
        return None


def shape(text: str) -> str:
    for pattern, replacement in VARYING:
        text = re.sub(pattern, replacement, text)
    return text.strip()


@dataclass
class Part:
    """A section of a page, or one of its numbered steps."""

    name: str
    prose: str = ""
    commands: list[Command] = field(default_factory=list)
    toml_blocks: dict[str, str] = field(default_factory=dict)
    steps: dict[int, "Part"] = field(default_factory=dict)

    def __getitem__(self, number: int) -> "Part":
        return self.steps[number]

    def command(self, start: str) -> Command:
        """Returns the first command that begins so, from a code block or else from a sentence."""
        in_blocks = (command for command in self.commands if command.text.startswith(start))
        return next(in_blocks, None) or Command(self.name, self.code(start))

    def code(self, start: str) -> str:
        """Returns the first code in a sentence that begins so."""
        spans = [span for span in re.findall(r"`([^`]+)`", self.prose) if span.startswith(start)]
        assert spans, f"{self.name} has no `{start}`"
        return spans[0]

    def settings(self) -> str:
        [(place, text)] = self.toml_blocks.items()
        followed.add(place)
        return text

    def places(self) -> set[str]:
        own = {command.place for command in self.commands} | set(self.toml_blocks)
        return own.union(*(step.places() for step in self.steps.values()))

    def add_block(self, language: str, lines: dict[str, str]) -> None:
        if language in ("toml", "ini"):
            self.toml_blocks[next(iter(lines))] = "".join(f"{line}\n" for line in lines.values())
        elif language == "console":
            for place, line in lines.items():
                if line.startswith("$ "):
                    self.commands.append(Command(place, line[2:]))
                else:
                    self.commands[-1].output.append(line)
        elif language != "text":
            is_continued = False
            for place, line in lines.items():
                if is_continued:
                    self.commands[-1].text += f"\n{line}"
                else:
                    self.commands.append(Command(place, line))
                is_continued = line.endswith(("\\", "&&"))


def read(page: str) -> dict[str, Part]:
    """Returns the sections by their headings. What follows a numbered list belongs to the section again."""
    sections: dict[str, Part] = {}
    text = (FOLDER / f"{page}.md").read_text()
    lines = ((f"{page}.md:{number}", line) for number, line in enumerate(text.splitlines(), 1))
    for place, line in lines:
        if line.startswith("#"):
            heading = line.lstrip("# ")
            part = section = sections[heading] = Part(f"{page}.md, {heading}")
        elif step := re.match(r"(\d+)\. ", line):
            part = section.steps[int(step[1])] = Part(f"{section.name}, step {step[1]}")
        elif line and not line.startswith(" "):
            part = section
        if fence := re.fullmatch(r" *```(\w*)", line):
            block = {}
            for inner_place, inner in lines:
                if inner.strip() == "```":
                    break
                block[inner_place] = inner
            dedented = textwrap.dedent("\n".join(block.values())).split("\n")
            part.add_block(fence[1], dict(zip(block, dedented, strict=True)))
        else:
            assert not line.startswith("    "), f"{place}: a code block needs a fence, or this check would miss it"
            part.prose += f"{line.strip()} "
    return sections


MANUAL = {page.stem: read(page.stem) for page in FOLDER.glob("*.md")}
