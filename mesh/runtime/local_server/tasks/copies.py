"""Erases what runs have left outside their tasks: ballots, events, transcripts, parts, blobs.

Ballots and events are found by *marks*, which are digests of a task, an owner or a chain. They are
erased before the tasks, through which a repetition finds them. An erased ballot keeps its hashes
and signatures, which still show an elector that its disk is an older copy. An erased event keeps
its offset and its time.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

from msgspec.structs import replace

from mesh.core.peer import PeerCore
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.data.reactions import list_due
from mesh.runtime.local_server.leaders import LeaderClient
from mesh.runtime.local_server.refusals import unavailable
from mesh.runtime.local_server.waits import Waits
from protocols.blackboard.keys import full_key
from protocols.blobs.commands import AskAboutUploads
from protocols.blobs.messages import UPLOADS_LIMIT, EraseUploads, FindUploads, UploadsFound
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
    """Erases the copies of runs' data that are in ballots, events, transcripts, joins and blobs."""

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

    def values_of(self, keys: Iterable[str]) -> list[bytes]:
        """Return the encoded values that this peer has of these entries, also expired ones."""
        entries = (self._core.board.read(full_key(key), 0) for key in keys)
        return [bytes(entry.value) for entry in entries if entry is not None]

    async def find_uploads(
        self, ran_at: Iterable[bytes], *, holders: Sequence[str] = (), blobs: Sequence[str] = ()
    ) -> tuple[set[tuple[str, str]], set[bytes]]:
        """Return the uploads of some holders or blobs, as blobs with holders, and who is silent.

        That includes the members of `ran_at` that are away, since blobs may have been put there.
        """
        gossip, found = self._core.gossip, set[tuple[str, str]]()
        live = {self._core.peer, *gossip.alive()}
        records = [gossip.record_of(peer) for peer in ran_at if peer not in live]
        silent = {each.peer for each in records if each is not None and not each.for_good}
        for at in range(0, max(len(holders), len(blobs)), UPLOADS_LIMIT):
            some = tuple(holders[at : at + UPLOADS_LIMIT])
            names = tuple(map(bytes.fromhex, blobs[at : at + UPLOADS_LIMIT]))
            pages: list[tuple[bytes, str] | None] = [None]
            for after in pages:  # It grows meanwhile.
                answers = await self._ask_members(FindUploads(0, some, names, after), silent)
                found |= {(blob.hex(), by) for each in answers for blob, by in each.uploads}
                ends = [it.uploads[-1] for it in answers if it.has_more and it.uploads]
                pages += sorted(end for end in ends if after is None or end > after)[:1]
        return found, silent

    async def erase_uploads(self, uploads: Sequence[tuple[str, str]]) -> set[bytes]:
        """Have all live members remove these uploads. Return those that have not confirmed it."""
        silent: set[bytes] = set()
        named = [(bytes.fromhex(blob), holder) for blob, holder in uploads]
        for at in range(0, len(named), UPLOADS_LIMIT):
            await self._ask_members(EraseUploads(0, tuple(named[at : at + UPLOADS_LIMIT])), silent)
        return silent

    async def _ask_members(
        self, request: FindUploads | EraseUploads, silent: set[bytes]
    ) -> list[UploadsFound]:
        """Ask the live members that are not `silent`, and add those that refuse or stay silent."""
        self._number += 1
        core, request = self._core, replace(request, id=self._number)
        peers = tuple(sorted({core.peer, *core.gossip.alive()} - silent))
        answers: Mapping[bytes, UploadsFound] = {}
        for pause_s in PAUSES_S:
            self._driver.submit(AskAboutUploads(peers, request))
            self._driver.flush()
            await self._waits.sleep(pause_s)
            if len(answers := core.blobs.erasure.answers(request.id)) == len(peers):
                break
        silent.update(peer for peer in peers if peer not in answers or answers[peer].is_refused)
        return list(answers.values())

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
