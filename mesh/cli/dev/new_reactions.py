"""Keeps a worker from serving until the user has agreed to the work that it would repeat."""

import asyncio
from contextlib import suppress
from pathlib import Path

from mesh.cli.data.replaced_reactions import ASK_S, Row, repeats, replacements
from mesh.client import Client
from mesh.local.errors import NoPeer, Refused
from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask
from mesh.local.workers.dev_channel import Loaded
from mesh.storage.folder import MeshFolder

POLL_S, WAIT_S = 0.1, 15.0
"""At a start, the partitions' leaders and the other files are awaited for this long."""


class NewReactions:
    """Compares the reactions of each worker that has loaded with the stored ones.

    Attributes:
        questions: The warnings that await an answer, by the name of the new reaction.
    """

    def __init__(self, folder: MeshFolder, files: int) -> None:
        self.questions: dict[str, str] = {}
        self._folder, self._files = folder, files
        self._declared: dict[str, list[Row]] = {}
        self._allowed: set[str] = set()

    def agree(self) -> None:
        """Let the reactions of the open questions run."""
        self._allowed.update(self.questions)

    async def allows(self, loaded: Loaded) -> bool:
        """Return whether a worker may serve. If not, `questions` says why."""
        self._declared[loaded.target] = loaded.reactions
        if not (names := {terms["name"] for terms in loaded.reactions} - self._allowed):
            return True
        try:
            stored = await self._stored()
            with suppress(TimeoutError):  # Another file may still declare the old reaction.
                async with asyncio.timeout(WAIT_S):
                    while self._pairs(stored, names) and len(self._declared) < self._files:  # noqa: ASYNC110
                        await asyncio.sleep(POLL_S)
            pairs = self._pairs(stored, names)
            found = await asyncio.to_thread(self._warnings, pairs) if pairs else {}
        except (TimeoutError, NoPeer, Refused):
            text = "may handle entries again: the mesh did not say what it has handled"
            found = {name: f"the reaction {name} {text}" for name in sorted(names)}
        self.questions |= found
        if not found:
            self._allowed |= names
        return not found

    async def _stored(self) -> list[Row]:
        async with asyncio.timeout(WAIT_S):
            while True:
                for socket in [Path(entry.socket) for entry in self._folder.peers()]:
                    with suppress(NoAnswer, QuestionRefused):
                        told = await asyncio.to_thread(ask, socket, "reactions", None, ASK_S)
                        if not told["unavailable"]:
                            return list(told["reactions"])
                await asyncio.sleep(POLL_S)

    def _pairs(self, stored: list[Row], names: set[str]) -> list[tuple[Row, Row]]:
        declared = [terms for each in self._declared.values() for terms in each]
        pairs = replacements(stored, declared, {row["reaction"] for row in stored})
        return [(old, terms) for old, terms in pairs if terms["name"] in names]

    def _warnings(self, pairs: list[tuple[Row, Row]]) -> dict[str, str]:
        with Client(dir=self._folder.path) as client:
            return dict(repeats(client, pairs))
