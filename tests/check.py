"""Runs the tests area by area, and leaves out each area that has passed with the same inputs.

So running it again resumes it, and repeats what has failed. Without --tier it runs every test,
including the slow ones. Arguments that are not listed here go to pytest. The status is 0 if all
tests have passed, 1 if some have failed or are left, and 2 if they could not be run.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import NamedTuple

import pytest

from tests import durations
from tests.parts import PARTS, areas_among, is_below, part_of
from tests.support.paths import ROOT
from tests.support.remembering import inputs, tracer
from tests.support.remembering.passes import Passes, default_folder
from tests.support.resuming.progress import CannotRunError
from tests.support.resuming.recorder import read_outcomes

PYTEST = (
    "-m", "pytest", "-q", "--continue-on-collection-errors",
    "-p", "no:cacheprovider", "-p", "tests.support.resuming.recorder",
)  # fmt: skip
OPTIONS_FROM = "tests/conftest.py"
"""Pytest finds this by itself only for the areas below it."""


class Outcomes(NamedTuple):
    """How the tests of an area have ended. The others than passed ones have their reasons."""

    passed: int
    skipped: dict[str, str]
    failed: dict[str, str]


class Ran(NamedTuple):
    outcomes: Outcomes
    output: str
    seconds: float
    untraced: list[str]
    times: dict[str, list[float]]


def parse(words):
    parser = argparse.ArgumentParser(
        "python -m tests.check", description=__doc__, allow_abbrev=False
    )
    add = parser.add_argument
    only = f"run only these parts ({', '.join(PARTS)}), or the areas below these folders"
    add("--only", nargs="+", default=[], metavar="PART", help=only)
    add("--tier", type=int, choices=(1, 2, 3), action="append", default=[], help="run this tier")
    add("--jobs", type=int, default=1, help="the number of processes; make passes its own")
    add("--fresh", action="store_true", help="ignore the remembered passes")
    add("--status", action="store_true", help="say which areas are left, and run nothing")
    add("--record-durations", action="store_true", help="time the first two tiers afresh")
    add("--json", action="store_true", help="print the result as one JSON object")
    options, arguments = parser.parse_known_args(words)
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    if options.record_durations:
        if options.tier or arguments or sys.platform != "linux":
            parser.error("--record-durations needs Linux, and takes no tier or options of pytest")
        options.tier, options.fresh = [1, 2], True
    return options, [*(f"--tier={tier}" for tier in options.tier), *arguments]


def chosen(areas, only):
    """Return the areas that some parts or folders name, or all, with the longest first."""
    named = {it: [a for a in areas if part_of(a) == it or is_below(a, it)] for it in only}
    if unknown := [name for name, found in named.items() if not found]:
        raise CannotRunError(
            f"{unknown[0]} is no part, and has no whole area of tests. The parts are "
            f"{', '.join(PARTS)}, and --status lists the areas. Give smaller folders to pytest."
        )
    times = durations.recorded()
    wanted = {area for found in named.values() for area in found} or areas
    return sorted(wanted, key=lambda it: (-sum(sum(times.get(m, ())) for m in areas[it]), it))


def run_area(area, command, passes, is_timed):
    """Run one process of pytest, and remember its pass."""
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="check-") as folder:
        files = [Path(folder, name) for name in ("output", "outcomes", "reads", "times")]
        for file in files:
            file.touch()
        output, outcomes_file, reads_file, times_file = files
        words = [sys.executable, *command, f"--outcomes={outcomes_file}"]
        with output.open("w") as out:
            status = subprocess.call(
                durations.measuring(words, times_file) if is_timed else words,
                cwd=ROOT,
                env=inputs.passed_variables() | {tracer.VARIABLE: f"{ROOT}\n{reads_file}"},
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=out,
            )
        tests, said = read_outcomes(outcomes_file), output.read_text(errors="replace")
        if status == pytest.ExitCode.USAGE_ERROR and not tests:
            raise CannotRunError(f"pytest has refused its arguments:\n{said.strip()}")
        outcomes = outcomes_of(area, tests, status)
        reads = inputs.logged_reads(reads_file)
        if outcomes.failed:
            passes.forget(command)
        elif [tracer.READ, OPTIONS_FROM] in reads:  # Otherwise the tracer has not run.
            passes.remember(command, reads, outcomes)
        times = json.loads(times_file.read_text() or "{}")
        untraced = [name for kind, name in reads if kind == tracer.UNTRACED]
        return Ran(outcomes, said, time.monotonic() - began, untraced, times)


def outcomes_of(area, tests, status):
    """Sum up an area. It has failed too if pytest has ended badly, or before its last test."""
    counts = Counter(outcome for outcome, _ in tests.values())
    skipped = {test: why for test, (outcome, why) in tests.items() if outcome == "skipped"}
    failed = {test: why for test, (outcome, why) in tests.items() if outcome == "failed"}
    has_run = counts["passed"] or skipped
    is_clean = status == pytest.ExitCode.NO_TESTS_COLLECTED or (status == 0 and has_run)
    if counts["unfinished"] or not (failed or is_clean):
        failed[area] = f"pytest ended with status {status}, and {counts['unfinished']} tests left"
    return Outcomes(counts["passed"], skipped, failed)


def run_areas(commands, passes, options):
    """Run some areas side by side until all have ended, or until the user interrupts."""
    ended = {}
    with ThreadPoolExecutor(options.jobs) as pool:
        running = {
            pool.submit(run_area, area, command, passes, options.record_durations): area
            for area, command in commands.items()
        }
        try:
            for future in as_completed(running):
                area, ran = running[future], future.result()
                ended[area] = ran.outcomes
                if ran.outcomes.failed:
                    say(ran.output)
                if ran.times:
                    durations.record(ran.times)
                place = f"[{len(ended)}/{len(commands)}]"
                say(f"{place} {area}: {counted(ran.outcomes)} in {ran.seconds:.0f} s")
                if ran.untraced:
                    say(f"    Any change repeats it, because of: {', '.join(ran.untraced)}.")
        except KeyboardInterrupt:
            say("\nInterrupted.")
        finally:
            pool.shutdown(cancel_futures=True)
    return ended


def run(options, arguments):
    checkout = inputs.Checkout(ROOT)
    areas = areas_among(checkout.names())
    commands = {
        area: [*PYTEST, OPTIONS_FROM, *areas[area], *arguments]
        for area in chosen(areas, options.only)
    }
    inputs.install_tracer()
    checkout.drop_stale_bytecode()
    passes = Passes(default_folder(), inputs.machine_digest(ROOT), checkout, say)
    found = {} if options.fresh else {area: passes.find(it) for area, it in commands.items()}
    remembered = {area: Outcomes(*outcomes) for area, outcomes in found.items() if outcomes}
    left = {area: command for area, command in commands.items() if area not in remembered}
    say(f"Areas to run: {len(left)}. Areas whose passes are remembered: {len(remembered)}.")
    ended = remembered | ({} if options.status else run_areas(left, passes, options))
    failed = {test: why for each in ended.values() for test, why in each.failed.items()}
    is_whole, has_tests = len(ended) == len(commands), any(map(any, ended.values()))
    if is_whole and not has_tests and not options.record_durations:
        raise CannotRunError("no test of these areas is selected; check the tier and the arguments")
    return {
        "ok": is_whole and not failed,
        "passed": sum(each.passed for each in ended.values()),
        "remembered": sum(each.passed for each in remembered.values()),
        "skipped": {test: why for each in ended.values() for test, why in each.skipped.items()},
        "failed": failed,
        "left": sorted(commands.keys() - ended.keys()),
    }


def say(text):
    print(text, file=sys.stderr, flush=True)


def counted(outcomes):
    return (
        f"{outcomes.passed} passed, {len(outcomes.failed)} failed, {len(outcomes.skipped)} skipped"
    )


def report_lines(result):
    for kind in ("skipped", "failed"):
        yield from (f"{kind}: {test}\n    {why}" for test, why in sorted(result[kind].items()))
    if result["left"]:
        yield f"Left to run: {', '.join(result['left'])}."
    yield f"{result['remembered']} passes were remembered. The option --fresh ignores them."
    yield counted(Outcomes(result["passed"], result["skipped"], result["failed"]))


def main(words=None):
    options, arguments = parse(words)
    try:
        result = run(options, arguments)
    except (CannotRunError, OSError) as error:
        say(f"The tests could not be run: {error}")
        if options.json:
            print(json.dumps({"ok": False, "error": str(error)}))
        return 2
    print(json.dumps(result) if options.json else "\n".join(report_lines(result)))
    return 0 if result["ok"] else 1


if __name__ == "__main__":
    sys.exit(main())
