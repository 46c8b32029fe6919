#!/usr/bin/env python3
"""Checks that the code on the pages for Python, Node and Go is that of their examples, which `.ci/languages` runs.

A code block quotes the example to which the page has last linked. Its lines must follow each other there too, except
at a comment `...`. The block may be indented less than the example.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

PAGES = Path(__file__).resolve().parents[2] / "docs/clients"
LANGUAGES = ["python", "node", "go"]


def is_excerpt(block: str, example: str) -> bool:
    parts = []
    for part in re.split(r"(?m)^\s*(?:#|//) \.\.\.\n", block):
        lines = [rf"(?P=indent){re.escape(line)}\n" if line else r"\n" for line in part.splitlines()]
        parts.append("".join(lines))
    # The lookahead finds the indentation that the block has dropped, which is the same for all its lines.
    pattern = r"(?m)^(?=(?P<indent>[ \t]*))" + r"(?:.*\n)+?".join(parts)
    return re.search(pattern, example) is not None


def mistakes(language: str) -> Iterator[str]:
    page = (PAGES / f"{language}.md").read_text()
    link = rf"\]\((examples/{language}/[\w.]+)\)"
    blocks = [block for block in re.finditer(r"(?ms)^```(\w*)\n(.*?)^```$", page) if block[1] != "sh"]
    if not blocks:
        yield "the page quotes no example"
    for block in blocks:
        linked = re.findall(link, page[: block.start()])
        if not linked:
            yield f"no link to an example precedes this code:\n{block[2]}"
        elif not is_excerpt(block[2], (PAGES / linked[-1]).read_text()):
            yield f"{linked[-1]} does not have these lines:\n{block[2]}"


if __name__ == "__main__":
    found = [f"docs/clients/{language}.md: {mistake}" for language in LANGUAGES for mistake in mistakes(language)]
    sys.exit("\n".join(found) or None)
