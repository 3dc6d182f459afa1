"""Erases what runs have left outside their tasks: ballots, events, transcripts, parts of joins.

Ballots and events are found by *marks*, which are digests of a task, an owner or a chain. They are
erased before the tasks, through which a repetition finds them. An erased ballot keeps its hashes
and signatures, which still show an elector that its disk is an older copy. An erased event keeps
its offset and its time.
"""

from collections.abc import Awaitable, Callable, Sequence

from mesh.core.peer import PeerCore
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.data.reactions import list_due
from mesh.runtime.local_server.leaders import LeaderClient
from mesh.runtime.local_server.refusals import unavailable
from mesh.runtime.local_server.waits import Waits
from protocols.reactions.joins import ERASED_RUNS_LIMIT, EraseParts, PartsChanged
from protocols.tasks.events import TaskView
from protocols.topics import erasure as events
from protocols.voting.commands import EraseBallots
from protocols.voting.messages import MARKS_LIMIT

PAUSES_S = (0.01, 0.05, 0.25, 0.5, 1.0, 2.0)
"""The pauses after which the members that have not answered are asked again, or named."""

EraseTranscripts = Callable[[bytes, Sequence[str]], Awaitable[bool]]
"""Has a member remove some tasks' transcripts, and returns whether it has confirmed that."""


class Copies:
    """Erases the copies of runs' data that are in ballots, events, transcripts and joins."""

    def __init__(
        self,
        core: PeerCore,
        driver: CommandSink,
        leaders: LeaderClient,
        waits: Waits,
        erase_transcripts: EraseTranscripts | None = None,
    ) -> None:
        self._core = core
        self._driver = driver
        self._leaders = leaders
        self._waits = waits
        self._erase_transcripts = erase_transcripts
        self._number = 0

    async def due_for(self, keys: list[str]) -> list[dict[str, str]]:
        """Return the reactions that have yet to start a task for these keys, and why."""
        due, missing = await list_due(self._leaders, keys)
        if missing:
            raise unavailable("the reactions", f"partition {missing[0]} did not answer")
        return due

    async def erase_ballots(self, marks: Sequence[bytes]) -> list[bytes]:
        """Have the electors erase some ballots, and return the electors that have not confirmed.

        `marks` are digests of the tasks, owners or chains whose ballots are meant.
        """
        voting, silent = self._core.voting, list[bytes]()
        for at in range(0, len(marks), MARKS_LIMIT):
            self._number += 1
            command = EraseBallots(self._number, tuple(marks[at : at + MARKS_LIMIT]))
            awaited = [peer for peer in voting.members() if peer not in silent]
            for pause_s in PAUSES_S:
                self._driver.submit(command)
                self._driver.flush()
                await self._waits.sleep(pause_s)
                if not (awaited := voting.erasure.silent(command.request, awaited)):
                    break
            silent += awaited
        return silent

    async def erase_transcripts(self, ran_at: dict[bytes, list[str]]) -> list[bytes]:
        """Have each peer erase its tasks' transcripts. Return the peers that did not confirm."""
        if (erase := self._erase_transcripts) is None:
            return []
        return [peer for peer, tasks in ran_at.items() if not await erase(peer, tasks)]

    async def erase_parts(self, views: Sequence[TaskView]) -> None:
        """Erase the parts that these tasks have contributed, from the joins that have them."""
        prefixes = tuple(
            it.prefix for it in self._core.tasks.features.reactions.terms() if it.parts
        )
        if not prefixes:
            return
        keys = ((dict(view.tags).get("key", ""), view.task) for view in views)
        runs = [(key, task) for key, task in keys if key.startswith(prefixes)]
        for at in range(0, len(runs), ERASED_RUNS_LIMIT):
            asked = EraseParts(tuple(runs[at : at + ERASED_RUNS_LIMIT]))
            for number in range(await self._leaders.count()):
                await self._leaders.ask(number, asked, PartsChanged, is_write=True)

    async def erase_events(self, marks: Sequence[bytes], since_ms: int) -> list[str]:
        """Have the leaders erase some events of topics, and return the topics that keep some.

        `marks` are digests of the tasks, owners or chains whose events are meant.
        """
        asked = events.EraseEvents(since_ms=since_ms)
        found, missing = await self._leaders.ask_each(asked, events.EventsErased)
        if missing:
            raise unavailable("the events", f"partition {missing[0]} did not answer")
        kept: dict[str, None] = {}
        for at in range(0, len(marks), events.MARKS_LIMIT):
            some = tuple(marks[at : at + events.MARKS_LIMIT])
            left = [(number, *each) for number, told in found.items() for each in told.left]
            for number, topic, start, end in left:  # It grows meanwhile.
                asked = events.EraseEvents(some, topic=topic, start=start, end=end)
                told = await self._leaders.ask(number, asked, events.EventsErased, is_write=True)
                left += [(number, *each) for each in told.left]
                kept |= {topic: None} if told.has_kept else {}
        return list(kept)
