"""Writes a file's entries to the blackboard, and notes how far it has come.

A checkpoint is saved only after its batch is on the peer's disk. An entry replaces its key, so it
does no harm that a resumed import may write the last batch again.
"""

import hashlib
import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache, cached_property
from pathlib import Path

import msgspec

from mesh.cli.data.board_files import AS_IT_IS, START, Position, checked_batches
from mesh.cli.data.board_records import Layout
from mesh.cli.inputs.arguments import STDIN
from mesh.cli.terminal.output import Progress, line_of, say
from mesh.client import Client
from mesh.local.errors import Refused
from mesh.local.generated.board import Board
from mesh.local.requests.board_requests import Edits, restoring
from mesh.storage.files import write_atomically

LOG_S = 10.0
"""How often progress is reported if stderr is not a terminal."""
PATIENCE_S = 120.0
"""How long one request waits for a token's rate, or for a peer that is busy."""


class BoardImport:
    """One import of a file into a mesh.

    Attributes:
        skipped: The entries that an earlier import has written.
        written: Those that this one has written.
        has_begun: Whether the file has passed its check and the mesh has been reached.
    """

    def __init__(
        self, connect: Callable[[], Client], path: Path, layout: Layout = AS_IT_IS
    ) -> None:
        """`connect` is called when the mesh is first needed, so a bad file is reported first."""
        self._client, self._path, self._layout = cache(connect), path, layout
        self._can_save, self.has_begun = True, False
        self._logged_at = time.monotonic()
        self.skipped = self.written = self._checked = self._total = 0

    @cached_property
    def _checkpoint(self) -> Path:
        source = STDIN if str(self._path) == STDIN else self._path.absolute()
        name = hashlib.sha256(os.fsencode(f"{self._client().mesh_id} {source}")).hexdigest()[:32]
        state = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
        return Path(state, "stigmesh", "imports", name)

    def run(self, *, resume: bool, may_drop: bool = False) -> None:
        """Checks the file and then writes it, with `resume` only from the checkpoint on.

        Unless `may_drop`, a row without an embedding does not replace an entry that has one.
        """
        after = self._load() if resume else START
        self.skipped, notes = after.entries, list[str]()
        with (
            Progress("entries checked") as checking,
            checked_batches(
                self._path, after, lambda: self._count(checking), self._layout, notes.append
            ) as (total, batches),
            Progress("entries written", total - self.skipped) as writing,
        ):
            for note in notes:
                say(line_of(note))
            board = self._client().board
            self._total, self.has_begun = total, True
            if not resume:
                self._forget()
            for batch in batches:
                bare = {it.key for it in batch.entries if not (may_drop or it.embedding)}
                for edits, _ in restoring(batch.entries):
                    for edit in edits.edits:
                        if edit["action"] == "delete" and edit["key"] in bare:
                            edit["guards_embedding"] = True
                    self._write(board, edits)
                self.written += len(batch.entries)
                if batch.end.entries < total:
                    self._save(batch.end)
                writing.advance(count=len(batch.entries))
                self._log(f"{batch.end.entries} of {total} entries written")
        self._forget()

    def so_far(self) -> str:
        """Says what an import that has stopped leaves behind, and how to go on."""
        if not self.has_begun:
            return "nothing was written"
        return (
            f"stopped after {self.skipped + self.written} of {self._total} entries: repeat the "
            "command with --resume to go on"
        )

    def _write(self, board: Board, edits: Edits) -> None:
        waited = 0.0
        while True:
            try:
                board.write(edits, durable=True)
                return
            except Refused as refused:
                pause = refused.retry_after
                if not pause or refused.outcome_unknown or (waited := waited + pause) > PATIENCE_S:
                    raise
                time.sleep(pause)

    def _count(self, checking: Progress) -> None:
        self._checked += 1
        checking.advance()
        self._log(f"{self._checked} entries checked")

    def _log(self, text: str) -> None:
        if time.monotonic() - self._logged_at >= LOG_S and not sys.stderr.isatty():
            self._logged_at = time.monotonic()
            say(text)

    def _load(self) -> Position:
        checkpoint = self._checkpoint
        try:
            return msgspec.json.decode(checkpoint.read_bytes(), type=Position)
        except (OSError, ValueError, msgspec.MsgspecError):
            say("no unfinished import of this file into this mesh is known: importing all of it")
            return START

    def _save(self, position: Position) -> None:
        try:
            self._checkpoint.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_atomically(self._checkpoint, msgspec.json.encode(position), durable=False)
        except OSError as error:
            if self._can_save:
                say(
                    f"mesh: --resume will repeat entries, because {self._checkpoint.parent} cannot "
                    f"be written ({error.strerror}); $XDG_STATE_HOME chooses another folder"
                )
            self._can_save = False

    def _forget(self) -> None:
        with suppress(OSError):
            self._checkpoint.unlink()
