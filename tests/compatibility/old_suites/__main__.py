"""Runs a released commit's own behaviour tests and examples, unchanged, on today's code.

The status is 0 if exactly the tests in differences.toml fail, 1 if not, and 2 if the tests could
not be run. Progress and tracebacks go to stderr.
"""

import argparse
import json
import sys
import tempfile
import tomllib
from pathlib import Path

import msgspec

from tests.compatibility.old_suites.differences import LIST, read_differences, verdict
from tests.compatibility.old_suites.suite import CannotRunError, Suite
from tests.support.releases.release import LATEST, RELEASES

BY_COMMIT = {release.commit: release for release in RELEASES}


def parse(words):
    parser = argparse.ArgumentParser(f"python -m {__package__}", description=__doc__)
    add = parser.add_argument
    add("areas", nargs="*", help="areas, or any folders, files or tests of the release")
    add("--release", choices=BY_COMMIT, default=LATEST.commit, help="default: the latest")
    add("--list", action="store_true", help="print the release's areas, and run nothing")
    add("-k", default="", metavar="EXPRESSION", help="select tests by name, as in pytest")
    add("--slow", action="store_true", help="also run the tests that the release marks as slow")
    add("--jobs", type=int, default=1, help="the number of processes (default: 1)")
    add("--json", action="store_true", help="print the result as one JSON object")
    return parser.parse_intermixed_args(words)


def run(options, folder):
    try:
        differences = read_differences().get(options.release, [])
    except (tomllib.TOMLDecodeError, msgspec.ValidationError) as error:
        raise CannotRunError(f"{LIST} is not valid: {error}") from None
    rigs = [rig for each in differences for rig in each.rigs]
    print(f"Exporting the tests of {options.release}", file=sys.stderr)
    suite = Suite(BY_COMMIT[options.release], folder, rigs)
    if options.list:
        print(json.dumps(suite.areas()) if options.json else "\n".join(suite.areas()))
        return 0
    paths = suite.paths(options.areas)
    arguments = ["-k", options.k, "-m", "" if options.slow else "not slow"]
    arguments += ["-n", str(options.jobs)] if options.jobs > 1 else []
    result = {"release": options.release, "paths": paths, "rigs": rigs}
    result |= verdict(suite.run(paths, arguments), differences, paths)
    print(json.dumps(result) if options.json else "\n".join(described(result)))
    return 0 if result["ok"] else 1


def described(result):
    for each in result["problems"]:
        yield f"{each['problem']}: {each['test']}\n    {each['message']}".rstrip()
    for rig in result["rigs"]:
        yield f"Today's {rig} was used."
    counts = ", ".join(f"{count} {outcome}" for outcome, count in result["counts"].items())
    yield f"{result['release']}: {counts}. Listed failures: {len(result['listed'])}."
    if not result["ok"]:
        yield f"Fix the code, or correct the list in {LIST}."


def main(words=None):
    options = parse(words)
    try:
        with tempfile.TemporaryDirectory(prefix="suite-") as folder:
            return run(options, Path(folder))
    except (CannotRunError, OSError) as error:
        print(f"The tests could not be run: {error}", file=sys.stderr)
        if options.json:
            print(json.dumps({"ok": False, "error": str(error)}))
        return 2
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
