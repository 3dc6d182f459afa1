"""Runs a released commit's own behaviour tests and examples, unchanged, on today's code.

The area `swarms` plays generated applications on both, and compares what they saw.

The status is 0 if exactly the tests in differences.toml fail and no swarm differs, 1 if not, and 2
if the tests could not be run. Progress and tracebacks go to stderr.
"""

import argparse
import json
import sys
import tempfile
import tomllib
from pathlib import Path

import msgspec

from tests.compatibility.old_suites import swarms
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
    add("--swarms", type=int, default=60, metavar="N", help="how many to play (default: 60)")
    add("--seed", type=int, default=0, help="draws the swarms (default: 0)")
    add("--json", action="store_true", help="print the result as one JSON object")
    options = parser.parse_intermixed_args(words)
    if options.swarms < 1:
        parser.error("--swarms must be at least 1. To play none, name the other areas")
    return options


def run(options, folder):
    try:
        differences = read_differences().get(options.release, [])
    except (tomllib.TOMLDecodeError, msgspec.ValidationError) as error:
        raise CannotRunError(f"{LIST} is not valid: {error}") from None
    rigs = [rig for each in differences for rig in each.rigs]
    print(f"Exporting the tests of {options.release}", file=sys.stderr)
    release = BY_COMMIT[options.release]
    suite = Suite(release, folder, rigs)
    generated = {swarms.AREA: swarms.PACKAGE} if swarms.has_swarms(release) else {}
    if options.list:
        areas = suite.areas() | generated
        print(json.dumps(areas) if options.json else "\n".join(areas))
        return 0
    own = [area for area in options.areas if area not in generated]
    paths = suite.paths(own) if own or not options.areas else []
    arguments = ["-k", options.k, "-m", "" if options.slow else "not slow"]
    arguments += ["-n", str(options.jobs)] if options.jobs > 1 else []
    result = {"release": options.release, "paths": paths, "rigs": rigs}
    result |= verdict(suite.run(paths, arguments) if paths else {}, differences, paths)
    if generated and (swarms.AREA in options.areas or not (options.areas or options.k)):
        programs = swarms.programs_for(release, options.swarms, options.seed)
        pythons = release.installed(), suite.python
        outcomes = (swarms.played(each, programs, folder / "swarms") for each in pythons)
        result["swarms"], problems = swarms.compared(programs, *outcomes)
        result["problems"] += problems
        result["ok"] = not result["problems"]
    print(json.dumps(result) if options.json else "\n".join(described(result)))
    return 0 if result["ok"] else 1


def described(result):
    for each in result["problems"]:
        yield f"{each['problem']}: {each['test']}\n    {each['message']}".rstrip()
    for rig in result["rigs"]:
        yield f"Today's {rig} was used."
    counts = ", ".join(f"{count} {outcome}" for outcome, count in result["counts"].items())
    if counts:
        yield f"{result['release']}: {counts}. Listed failures: {len(result['listed'])}."
    if "swarms" in result:
        yield (
            "{programs} swarms with {facts} facts: {different} differ, and {corrected} break a "
            "rule only on the release."
        ).format_map(result["swarms"])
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
