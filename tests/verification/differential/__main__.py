"""Compares many generated workflows with and without faults, and prints the cases that differ."""

import argparse
import json
import random
import sys
import traceback
from collections import Counter

from hypothesis import HealthCheck, Phase, given, seed, settings

from tests.verification.differential.comparing import cases, compare, other_process

EXAMPLES = 25
"""Cases for each seed. Later ones are more and more variations of earlier ones."""


def drawn(number):
    found = []

    @seed(number)
    @settings(
        max_examples=EXAMPLES,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(cases())
    def draw(case):
        found.append(case)

    draw()
    return found


def main():
    parser = argparse.ArgumentParser(
        "python -m tests.verification.differential", description=__doc__
    )
    parser.add_argument("--programs", type=int, default=20_000, help="how many different ones")
    parser.add_argument("--seed", type=int, default=random.getrandbits(32), help="the first one")
    parser.add_argument("--json", action="store_true", help="print the totals as JSON")
    arguments = parser.parse_args()
    seen, totals, number = set(), Counter(differing=0), arguments.seed
    with other_process() as process:
        while len(seen) < arguments.programs:
            for batch, conditions in drawn(number):
                programs = [each for each in dict.fromkeys(batch) if each not in seen]
                if not programs:
                    continue
                seen.update(programs)
                try:
                    runs = compare(programs, conditions, process)
                except Exception:  # noqa: BLE001  # It is reported, and the others still run.
                    totals["differing"] += 1
                    case = f"case: {(programs, conditions)!r}"
                    print(traceback.format_exc(), case, sep="", file=sys.stderr)
                    continue
                for run in runs:
                    totals[run.ending[0]] += 1
                    totals["attempts"] += len(run.traces)
                    totals["redrives"] += run.redrives
                    totals["unknown outcomes"] += len(run.unknown)
            print(f"seed {number}: {len(seen)} programs, {dict(totals)}", file=sys.stderr)
            number += 1
    summary = {"seed": arguments.seed, "programs": len(seen), **totals}
    lines = (f"{name}: {count}" for name, count in summary.items())
    print(json.dumps(summary) if arguments.json else "\n".join(lines))
    return 1 if totals["differing"] else 0


if __name__ == "__main__":
    sys.exit(main())
