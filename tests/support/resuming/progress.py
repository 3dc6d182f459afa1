"""What a long run of pytest has done so far, kept in a folder that is named after what it tests.

A run consists of paths, and each gets its own process of pytest. So a test that hangs, or a
`conftest.py` that cannot be imported, ends only its own path. Running a path again runs those of
its tests that have failed or not finished.
"""

import fcntl
import hashlib
import json
import shutil
import subprocess
import sys
import time
from collections import Counter
from urllib.parse import quote

import pytest

from tests.support.paths import ROOT
from tests.support.resuming.recorder import DONE, read_outcomes, record

KEPT = ROOT / "build" / "progress"
PASSING = (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED)
FAILING = (pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.USAGE_ERROR)


class CannotRunError(Exception):
    """The tests could not be run, so there is no verdict."""


def folder_for(name, tops, *settings):
    """Return the folder of a run that depends on the files below `tops`, and on some settings.

    Files count as they are on disk, whether they are committed or not, unless git ignores them.
    """
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *tops]
    listed = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if listed.returncode:
        raise CannotRunError(f"git cannot list this checkout's files: {listed.stderr.strip()}")
    digest = hashlib.blake2b(json.dumps([sys.version, *settings]).encode(), digest_size=6)
    for each in sorted(set(listed.stdout.split("\0"))):
        if (file := ROOT / each).is_file():
            digest.update(each.encode() + hashlib.blake2b(file.read_bytes()).digest())
    return KEPT / f"{name}-{digest.hexdigest()}"


class Progress:
    def __init__(self, folder, is_excused=lambda test: False):
        """Open the progress in a folder. Tests that are excused may fail, and are done then."""
        self.folder = folder
        self._is_excused = is_excused

    def forget(self):
        shutil.rmtree(self.folder, ignore_errors=True)

    def noted(self, name):
        """Return what `note` has kept under a name, or None."""
        file = self._file(name, "json")
        return json.loads(file.read_text()) if file.exists() else None

    def note(self, name, value):
        self.folder.mkdir(parents=True, exist_ok=True)
        (draft := self._file(name, "new")).write_text(json.dumps(value))
        draft.replace(self._file(name, "json"))

    def outcomes(self, *paths):
        """Return the outcome and the message of each test that is known below some paths."""
        files = [self._file(path, "jsonl") for path in paths]
        return {
            test: found
            for file in files
            if file.exists()
            for test, found in read_outcomes(file).items()
        }

    def has_ended(self, path):
        """Return whether every test of a path has had its turn."""
        return bool((self.noted(path) or {}).get("has_ended"))

    def is_done(self, path):
        failed = [test for test, (it, _) in self.outcomes(path).items() if it == "failed"]
        return self.has_ended(path) and all(map(self._is_excused, failed))

    def run(self, paths, command, **how):
        """Run what is left of some paths, and repeat failures last. Progress goes to stderr.

        Args:
            paths: Folders, files or tests.
            command: Starts pytest with the plugin `recorder`.
            **how: Arguments of `subprocess.run`.
        """
        left = sorted((path for path in paths if not self.is_done(path)), key=self.has_ended)
        for number, path in enumerate(left, len(paths) - len(left) + 1):
            print(f"[{number}/{len(paths)}] {path}", file=sys.stderr, flush=True)
            self.folder.mkdir(parents=True, exist_ok=True)
            with open(self._file(path, "lock"), "w") as lock:
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    raise CannotRunError(f"another process is running {path}") from None
                self._run_path(path, command, how)

    def summary(self, paths):
        """Return the counts of outcomes, the paths that have not ended, and the time spent."""
        outcomes = self.outcomes(*paths).values()
        return {
            "counts": dict(Counter(outcome for outcome, _ in outcomes)),
            "left": [path for path in paths if not self.has_ended(path)],
            "seconds": round(sum((self.noted(path) or {}).get("seconds", 0) for path in paths)),
        }

    def _run_path(self, path, command, how):
        seconds = (self.noted(path) or {}).get("seconds", 0)
        self.note(path, {"has_ended": False, "seconds": seconds})
        (draft := self._file(path, "new")).write_text("")
        for test, (outcome, message) in self.outcomes(path).items():
            if outcome in DONE:
                record(draft, test, outcome, message)
        file = draft.replace(self._file(path, "jsonl"))
        words = [*command, f"--outcomes={file}", "--continue-on-collection-errors", path]
        begun, has_ended = time.monotonic(), False
        try:
            status = subprocess.run(words, stdout=2, check=False, **how).returncode
            found = {outcome for outcome, _ in read_outcomes(file).values()}
            if status == pytest.ExitCode.INTERRUPTED and "failed" not in found:
                raise KeyboardInterrupt
            if "unfinished" not in found:
                if status not in (FAILING if "failed" in found else PASSING):
                    raise CannotRunError(f"pytest ended with status {status}; see its output")
                has_ended = True
        finally:
            self.note(path, {"has_ended": has_ended, "seconds": seconds + time.monotonic() - begun})

    def _file(self, name, suffix):
        readable = quote(name.replace("/", "."), safe="")[-100:]
        return self.folder / f"{readable}-{hashlib.sha256(name.encode()).hexdigest()[:6]}.{suffix}"


def summary_lines(summary):
    """Describe a result of `Progress.summary`."""
    counts = ", ".join(f"{count} {outcome}" for outcome, count in summary["counts"].items())
    yield f"{counts or 'No test has run'}, in {summary['seconds'] / 60:.0f} min."
    if summary["left"]:
        yield f"Left to run: {', '.join(summary['left'])}. The same command resumes."
