"""Runs one test on a patch. It reads JSON, and prints why the test has failed, or else ""."""

import json
import subprocess
import sys

import repository

task = json.load(sys.stdin)
with repository.checkout(task["base"]) as folder:
    failure = "the patch does not apply to its base"
    if repository.applies(folder, task["patch"]):
        repository.git(folder, "checkout", task["base"], "--", "checks.py")  # Undo any cheating.
        command = [sys.executable, "checks.py", task["test"]]
        ran = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
        failure = f"status {ran.returncode}: {ran.stderr[-1000:]}" if ran.returncode else ""
print(json.dumps(failure))
