"""Searches every run of small Raft groups within fixed bounds, and prints any that is unsafe."""

import argparse
import gc
import sys
from functools import partial

import msgspec

from tests.verification.exhaustive.check import check
from tests.verification.exhaustive.searches import DEEP, QUICK


def show_progress(name, visited, found):
    print(f"{name}: visited {visited:,} of the {found:,} groups found so far", file=sys.stderr)


def main(arguments=None):
    searches = {bounds.name: bounds for bounds in QUICK + DEEP}
    parser = argparse.ArgumentParser("python -m tests.verification.exhaustive", description=__doc__)
    parser.add_argument("names", nargs="*", help=f"any of {', '.join(searches)}; all by default")
    parser.add_argument("--json", action="store_true", help="print a line of JSON for each search")
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.names if name not in searches]:
        parser.error(f"there is no search called {unknown[0]}; choose from {', '.join(searches)}")
    has_passed = True
    for name in options.names or searches:
        report = check(searches[name], on_progress=partial(show_progress, name))
        print(msgspec.json.encode(report).decode() if options.json else report, flush=True)
        has_passed &= report.has_passed
    return 0 if has_passed else 1


if __name__ == "__main__":
    # A search keeps nearly all that it allocates, so frequent collections only cost time.
    gc.set_threshold(1_000_000)
    sys.exit(main())
