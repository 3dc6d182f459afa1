"""Runs the benchmarks of docs/benchmarks.md, saves their results, and writes the page."""

import argparse
import sys

from docs.tools.figures import measuring, page
from docs.tools.figures.measuring import BENCHMARKS, FLAGS, RESULTS

OPTIONS = {
    "rivals": "the folder of the harness for other systems",
    "restate": "a Python that has restate-sdk, hypercorn and aiohttp",
    "dbos": "a Python that has dbos",
    "collections": "the folder that has Cranfield, CISI and XQuAD",
    "bm25s": "a Python that has bm25s and PyStemmer",
    "beside": "a folder whose .venv has commit a242b26d installed",
    "previous": "a folder whose .venv has commit effe9f6c installed",
    "seconds": "the time for the rounds of rival_steps",
}


def main() -> None:
    """Exits with 1 if a benchmark failed or has no results yet."""
    parser = argparse.ArgumentParser(prog="python -m docs.tools.figures", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(BENCHMARKS))
    parser.add_argument("--only", choices=("measure", "render"), help="do one half of the work")
    for flag, text in OPTIONS.items():
        parser.add_argument(f"--{flag}", help=text)
    given = vars(parser.parse_args())
    names = [] if given["only"] == "render" else given["names"] or list(BENCHMARKS)
    for name in names:
        if name not in BENCHMARKS:
            parser.error(f"the page has no benchmark {name}; it has {', '.join(BENCHMARKS)}")
        for flag in BENCHMARKS[name].needs:
            if not given[flag]:
                parser.error(f"{name} needs --{flag}, which names {OPTIONS[flag]}")

    def options(name: str) -> list[str]:
        # Other benchmarks would take `--beside` too, and measure twice.
        flags = (*BENCHMARKS[name].needs, "seconds")
        return [f"--{FLAGS.get(flag, flag)}={given[flag]}" for flag in flags if given[flag]]

    if failed := [name for name in names if not measuring.measure(name, options(name), RESULTS)]:
        sys.exit(f"The other results are saved. Run these again: {' '.join(failed)}")
    if given["only"] != "measure":
        for path, text in page.files(measuring.load(RESULTS)).items():
            path.write_text(text, "utf-8")


if __name__ == "__main__":
    main()
