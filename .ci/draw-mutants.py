"""Draws a sample from the mutants that `cargo mutants --list` prints. Usage: draw-mutants.py SEED COUNT

A mutant's rank depends on its file and description, but not on its line. A seed therefore draws the same mutants after
tests have been added, and a larger sample contains the smaller one.
"""

import hashlib
import sys
from collections import Counter

seed, count = sys.argv[1:]
occurrences: Counter[str] = Counter()
ranks: dict[str, bytes] = {}
for mutant in sys.stdin:
    file, _line, _column, description = mutant.split(":", 3)
    name = file + description
    occurrences[name] += 1
    ranks[mutant] = hashlib.sha256(f"{seed} {occurrences[name]} {name}".encode()).digest()
sys.stdout.writelines(sorted(ranks, key=ranks.__getitem__)[: int(count)])
