"""Running the commands that an operator would type, with all their checks."""

import json
import subprocess
import sys
from collections.abc import Callable
from typing import Any

from mesh.bootstrap.store import NotYet
from mesh.storage.folder import MeshFolder


def run_command(
    folder: MeshFolder, *words: str, warn: Callable[[str], None] | None = None
) -> list[dict[str, Any]]:
    """Run a `mesh` command in a folder, and return its rows. Raise `NotYet` if it fails.

    `warn` gets what a command that succeeds has written to stderr.
    """
    command = [sys.executable, "-P", "-m", "mesh.cli", *words, "--dir", str(folder.path), "--json"]
    done = subprocess.run(command, capture_output=True, encoding="utf-8", check=False)
    if done.returncode != 0:
        raise NotYet(f"`mesh {words[0]}` failed: {done.stderr.strip().removeprefix('mesh: ')}")
    if warn and done.stderr:
        warn(done.stderr.rstrip())
    return [json.loads(line) for line in done.stdout.splitlines()]
