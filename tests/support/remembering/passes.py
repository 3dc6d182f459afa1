"""The record of passes. It is outside the checkout, so that all clones and worktrees share it.

A pass is a file with what one process of pytest has read, the digest of that, and its outcomes. It
counts for the same command on the same machine, while the same reads give the same digest.
"""

import contextlib
import json
import os
import time
from pathlib import Path

from tests.support.remembering.inputs import digest_of

LIFETIME_S = 7 * 24 * 3600
"""No hash covers the date or the system's libraries, so a pass does not count for ever."""


def default_folder():
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "stigmesh", "passes")


def _is_recent(file):
    return 0 <= time.time() - file.stat().st_mtime < LIFETIME_S


class Passes:
    def __init__(self, folder, machine, checkout, warn):
        """Open the record in a folder, for a machine's digest and a `Checkout`."""
        self._folder, self._machine, self._checkout, self._warn = folder, machine, checkout, warn
        for file in folder.glob("*"):
            with contextlib.suppress(OSError):
                if not _is_recent(file):
                    file.unlink()

    def find(self, command):
        """Return the outcomes of a pass that counts for a command, or None."""
        return next((outcomes for _, outcomes in self._counting(command)), None)

    def remember(self, command, reads, outcomes):
        """Keep a pass, unless one of its files has changed while it ran."""
        if not self._checkout.is_unchanged(reads):
            return
        digest = self._checkout.digest(reads)
        draft = self._folder / f"draft-{os.getpid()}-{self._key(command)}"
        try:
            self._folder.mkdir(parents=True, exist_ok=True)
            draft.write_text(json.dumps([reads, digest, outcomes]))
            draft.replace(self._folder / f"{self._key(command)}-{digest}.json")
        except OSError as error:
            self._warn(f"A pass is not remembered: {error}. XDG_CACHE_HOME chooses another folder.")

    def forget(self, command):
        """Drop the passes that count for a command, because it has failed with the same inputs."""
        for file, _ in self._counting(command):
            file.unlink(missing_ok=True)

    def _key(self, command):
        return digest_of([self._machine, command])

    def _counting(self, command):
        for file in self._folder.glob(f"{self._key(command)}-*.json"):
            try:
                reads, digest, outcomes = json.loads(file.read_text())
                counts = _is_recent(file) and self._checkout.digest(reads) == digest
            except (OSError, ValueError):  # It is deleted or damaged, so its tests run.
                continue
            if counts:
                yield file, outcomes
