"""Runs every test, including the slow ones, folder by folder. Running it again resumes it.

It then runs what has not finished, and repeats what has failed. Any change of a file begins a new
run. Arguments that are not listed here go to pytest. The status is 0 if all tests have passed, 1 if
some have failed or are left, and 2 if they could not be run.
"""

import argparse
import json
import os
import sys

from tests.support.paths import ROOT
from tests.support.resuming.progress import CannotRunError, Progress, folder_for, summary_lines

SPLIT = ("tests/unit/mesh", "tests/system/processes")
"""These folders are too long for one process of pytest."""


def all_paths():
    """Return folders and files that have each test exactly once."""
    paths = {"docs/examples"}
    for file in (ROOT / "tests").rglob("test_*.py"):
        name = file.relative_to(ROOT).as_posix()
        paths.add("/".join(name.split("/")[: 4 if name.startswith(SPLIT) else 3]))
    return sorted(paths)


def parse(words):
    parser = argparse.ArgumentParser(
        "python -m tests.check", description=__doc__, allow_abbrev=False
    )
    add = parser.add_argument
    add("--only", nargs="+", metavar="FOLDER", help="run only the part of it below these folders")
    add("--jobs", type=int, default=1, help="the number of processes (default: 1)")
    add("--status", action="store_true", help="say what is done and what is left, and run nothing")
    add("--fresh", action="store_true", help="forget what is done")
    add("--json", action="store_true", help="print the result as one JSON object")
    return parser.parse_known_args(words)


def chosen(only):
    paths = all_paths()
    below = {it: [p for p in paths if f"{p}/".startswith(f"{it.rstrip('/')}/")] for it in only}
    if unknown := [folder for folder, found in below.items() if not found]:
        raise CannotRunError(f"{unknown[0]} has none of the run's parts: {', '.join(paths)}")
    return sorted({path for found in below.values() for path in found}) or paths


def run(options, arguments):
    paths = chosen(options.only or ())
    settings = [os.environ.get(name) for name in ("MESH_SEED", "PYTEST_ADDOPTS")]
    progress = Progress(folder_for("check", ["."], arguments, settings))
    if not options.status:
        if options.fresh:
            progress.forget()
        command = [sys.executable, "-m", "pytest", "-p", "tests.support.resuming.recorder"]
        command += ["-n", str(options.jobs)] if options.jobs > 1 else []
        try:
            progress.run(paths, [*command, *arguments], cwd=ROOT)
        except KeyboardInterrupt:
            print("\nInterrupted.", file=sys.stderr)
    outcomes = progress.outcomes(*paths).items()
    result = progress.summary(paths)
    result["failed"] = {test: message for test, (it, message) in outcomes if it == "failed"}
    result["ok"] = "passed" in result["counts"] and not (result["failed"] or result["left"])
    return result


def main(words=None):
    options, arguments = parse(words)
    try:
        result = run(options, arguments)
    except (CannotRunError, OSError) as error:
        print(f"The tests could not be run: {error}", file=sys.stderr)
        if options.json:
            print(json.dumps({"ok": False, "error": str(error)}))
        return 2
    lines = [f"failed: {test}\n    {message}" for test, message in result["failed"].items()]
    print(json.dumps(result) if options.json else "\n".join([*lines, *summary_lines(result)]))
    return 0 if result["ok"] else 1


if __name__ == "__main__":
    sys.exit(main())
