"""Runs the benchmarks of docs/benchmarks.md, saves their results, and writes the page.

The comparisons with other systems need `make rivals` first.
"""

import argparse
import sys

from docs.tools.figures import measuring, page
from docs.tools.figures.measuring import BENCHMARKS, COLLECTIONS, RESULTS


def main() -> None:
    """Exits with 1 if a benchmark failed or has no results yet."""
    parser = argparse.ArgumentParser(prog="python -m docs.tools.figures", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(BENCHMARKS))
    parser.add_argument("--only", choices=("measure", "render"), help="do one half of the work")
    parser.add_argument("--collections", help="the folder that has Cranfield, CISI and XQuAD")
    given = parser.parse_args()
    names = [] if given.only == "render" else given.names or list(BENCHMARKS)
    for name in names:
        if name not in BENCHMARKS:
            parser.error(f"the page has no benchmark {name}; it has {', '.join(BENCHMARKS)}")
        if COLLECTIONS in BENCHMARKS[name].arguments and not given.collections:
            if given.names:
                parser.error(f"{name} needs --collections")
            sys.stderr.write(f"{name}: keeps its saved results, because it needs --collections\n")
            names = [it for it in names if it != name]
    if failed := [it for it in names if not measuring.measure(it, RESULTS, given.collections)]:
        sys.exit(f"The other results are saved. Run these again: {' '.join(failed)}")
    if given.only != "measure":
        for path, text in page.files(measuring.load(RESULTS)).items():
            path.write_text(text, "utf-8")


if __name__ == "__main__":
    main()
