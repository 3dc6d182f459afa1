"""Finds the peer that has a task, or shows that no peer has it.

A task is in its partition, or in the local store of a peer. Its id names the peers that may have it
there, which are called its keepers (`ids.py`).

    Who is asked                    If they lack the task, the search goes on with
    the peer that last had it       the leader
    the leader of its partition     the partition that has claimed the id, if one has; or else
                                    the keepers that have not been asked; or else
                                    the other members that may keep tasks; or else it ends
    keepers, or other members       the leader, because the task may have been imported meanwhile

So the leader has the last word. Questions carry growing numbers, and a denial counts only if it was
asked for after the last thing that was learnt about the task. The id of a caller's key is in no
local store, so the leader's first denial ends that search.

A search that has ended proves nothing while a keeper is away, and this peer may never have met that
keeper. A local id shows by itself that one is missing. The tags of other ids do not, so each peer
that lacks the task names the keepers that it knows.
"""

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Generic, TypeVar

from protocols.tasks.ids import was_drawn_for_local_store
from protocols.tasks.messages import ANY_PARTITION, NOT_HERE, UNKNOWN
from protocols.tasks.parameters import MEMBERS_LIMIT, NEVER
from protocols.tasks.routing.leaders import Leaders
from protocols.tasks.routing.resender import Outcome, Pace, Request, Resender
from protocols.tasks.skills.catalogue import Catalogue

UNKNOWN_KEEPER = (
    "it began in the local store of a peer that is not known here; either that peer is away and "
    "still has it, or that peer was drained long ago and the task has been forgotten"
)

S = TypeVar("S", bound="Search")


class _Stores:
    """What a search knows about local stores.

    Attributes:
        asked: The peers that were asked, and were not lost before they answered.
        silent: Those of them that have not answered.
        ends: When the wait for their answers ends, or `NEVER` if it is the leader's turn.
        absent: The keepers that were away when the last of them were asked.
        reported: The keepers that other peers have named.
    """

    __slots__ = ("absent", "asked", "ends", "reported", "silent")

    def __init__(self) -> None:
        self.asked: set[bytes] = set()
        self.silent: dict[bytes, None] = {}
        self.ends = NEVER
        self.absent: list[bytes] = []
        self.reported: set[bytes] = set()


class Search(Request):
    """The state of the search for the peer that has one task.

    Attributes:
        peer: Who is believed to have the task, or no bytes.
        is_confirmed: That peer has said so, and has not been asked since.
        claimed_by: The partition that has claimed the id, if one is known to have.
        since: The number of the first question whose denial counts, or `NEVER` until it is asked.
        was_drained: The keeper was known to have been drained when that question was asked.
    """

    __slots__ = ("claimed_by", "is_confirmed", "peer", "since", "stores", "task", "was_drained")

    def __init__(self, task: str, pace: Pace, outcome: Outcome | None = None) -> None:
        super().__init__(ANY_PARTITION, pace, outcome)
        self.task = task
        self.peer = b""
        self.is_confirmed = True
        self.claimed_by: int | None = None
        self.since = NEVER
        self.was_drained = False
        self.stores: _Stores | None = None

    @property
    def awaited(self) -> tuple[bytes, ...]:
        """The peers that may answer: the leader, and the one that is believed to have the task."""
        return (self.leader, self.peer)

    @property
    def is_at_stores(self) -> bool:
        """Whether local stores are being asked, and not the leader."""
        return self.stores is not None and self.stores.ends != NEVER

    @property
    def silent(self) -> tuple[bytes, ...]:
        """The peers that were asked for their local stores, and have not answered."""
        return () if self.stores is None else tuple(self.stores.silent)


class Locator(Generic[S]):
    """Decides which peers to ask next for a task, and schedules the search at its `Resender`."""

    def __init__(
        self,
        catalogue: Catalogue,
        leaders: Leaders,
        resender: Resender[S],
        wait_ns: int,
        *,
        is_patient: bool,
    ) -> None:
        """Create the locator of one sender.

        Args:
            catalogue: knows the members.
            leaders: knows the partitions' leaders, and the peers that ids name.
            resender: repeats the sender's questions.
            wait_ns: how long the answers of local stores are waited for.
            is_patient: the searches have no deadline. They then wait for live members however long
                those are silent, and wait for news of a missing leader instead of looking for one.
                While the peer that had the task is silent, they ask the leader as well.
        """
        self._catalogue = catalogue
        self._leaders = leaders
        self._resender = resender
        self._wait_ns = wait_ns
        self._is_patient = is_patient

    # Asking.

    def partition_of(self, search: S) -> int:
        """Return the partition whose leader is asked for a task."""
        claimed_by = search.claimed_by
        return self._leaders.partition_of(search.task) if claimed_by is None else claimed_by

    def ask(self, search: S, number: int, now: int) -> dict[bytes, int]:
        """Begin the next try of a search for a task, and return the peers to ask.

        Each comes with the partition that the request to it has to name.
        """
        stores = search.stores
        if stores is not None and stores.ends <= now:
            self._end_wait(search, stores, now)
        search.since = min(search.since, number)
        was_confirmed, search.is_confirmed = search.is_confirmed, False
        peers = {search.peer: ANY_PARTITION} if self._catalogue.is_here(search.peer) else {}
        if stores is not None and search.is_at_stores:
            self._resender.await_answer(search, now)
            self._resender.hurry(search, stores.ends)
            return dict.fromkeys(stores.silent, ANY_PARTITION) | peers
        if peers and (was_confirmed or not self._is_patient):
            self._resender.await_answer(search, now)
            return peers
        return self._ask_leader(search, number, now) | peers

    def _ask_leader(self, search: S, number: int, now: int) -> dict[bytes, int]:
        search.partition, before = self.partition_of(search), search.leader
        leader = self._resender.try_leader(search, now)
        if leader != before:
            search.since = number  # It may have been asked for its local store before.
        if search.since == number:
            search.was_drained = self._leaders.has_drained_keeper(search.task)
        if leader:
            return {leader: search.partition}
        if self._is_patient:
            return {}
        # One of the replicas may be a leader that this peer has not heard of yet.
        live = filter(self._catalogue.is_here, self._leaders.replicas(search.partition))
        return dict.fromkeys((*self._leaders.keepers(search.task), *live), ANY_PARTITION)

    def _end_wait(self, search: S, stores: _Stores, now: int) -> None:
        for gone in [peer for peer in stores.silent if not self._catalogue.is_here(peer)]:
            del stores.silent[gone]
            stores.asked.discard(gone)  # It may return before the search ends.
        if stores.silent and self._is_patient:
            stores.ends = now + self._wait_ns
        else:
            stores.ends = search.since = NEVER

    def _ask_anew(self, search: S, at: int = 0) -> None:
        search.since = NEVER
        self._resender.schedule(search, at)

    def restart(self, search: S, peer: bytes, at: int) -> None:
        """Restart a search at the time `at`: at `peer` if it is given, or else at the leader."""
        search.peer, search.is_confirmed, search.stores = peer, True, None
        self._ask_anew(search, at)

    # What peers say.

    def may_answer(self, search: S, link: bytes, now: int) -> bool:
        """Return whether a peer is one of those that a search asks."""
        if link == search.peer or (search.stores is not None and link in search.stores.asked):
            return True
        return link == self._leaders.of(self.partition_of(search), now)

    def denied(
        self,
        search: S,
        link: bytes,
        number: int,
        verdict: int,
        now: int,
        keepers: Iterable[bytes] = (),
    ) -> bool:
        """Handle a peer's reply that it lacks a task; see `Redirect` for `verdict`, `keepers`.

        Returns:
            Whether this shows that the partition lacks the task. If so, `widen` comes next.
        """
        if link == search.peer and not search.is_at_stores:
            self.restart(search, b"", now)
            return False
        if number < search.since:
            return False
        stores = search.stores = search.stores or _Stores()
        if len(stores.reported) < MEMBERS_LIMIT:
            stores.reported.update(keepers)
        if search.is_at_stores:
            stores.silent.pop(link, None)
            if not stores.silent:
                stores.ends = NEVER
                self._ask_anew(search)
            return False
        is_leader = link == search.leader == self._leaders.of(self.partition_of(search), now)
        return is_leader and self._denied_by_leader(search, verdict, now)

    def _denied_by_leader(self, search: S, verdict: int, now: int) -> bool:
        if verdict == NOT_HERE and not self._is_patient:
            self._resender.redirected(search, search.leader, verdict, now)
        elif verdict >= 0 and verdict != search.claimed_by:
            search.claimed_by = verdict
            self._ask_anew(search)
        elif verdict == UNKNOWN and not self._catalogue.is_here(search.peer):
            if search.was_drained or not self._leaders.has_drained_keeper(search.task):
                return True
            self._ask_anew(search)  # The keeper may have handed it over since this answer.
        return False

    def widen(self, search: S, now: int) -> bool:
        """Extend a search to the local stores not asked yet. Return False if none is left."""
        stores = search.stores
        assert stores is not None, "the leader has denied it"
        for candidates in (self._leaders.keepers, partial(self._leaders.others, now=now)):
            if peers := [peer for peer in candidates(search.task) if peer not in stores.asked]:
                stores.asked.update(peers)
                stores.silent |= dict.fromkeys(peers)
                stores.absent = self._leaders.absent_keepers(search.task)
                stores.ends = now + self._wait_ns
                self._ask_anew(search)
                return True
        return False

    # What it means that a task was not found.

    def why_unsure(self, search: S) -> str:
        """Explain why a task that a whole search has not found may still exist, or return ""."""
        stores = search.stores
        assert stores is not None, "the leader has denied it"
        unmet = sorted(stores.reported - self._leaders.known_peers()) if stores.reported else ()
        absent = self._leaders.absent_keepers(search.task)
        return self._why(search.task, (*stores.silent, *stores.absent, *absent, *unmet))

    def why_out_of_reach(self, task: str) -> str:
        """Explain which absent peer may have a task that no live member has, or return ""."""
        return self._why(task, self._leaders.absent_keepers(task))

    def _why(self, task: str, missing: Sequence[bytes]) -> str:
        if not missing:
            return UNKNOWN_KEEPER if self._leaders.has_unknown_keeper(task) else ""
        names = " or ".join(map(self._catalogue.name_of, dict.fromkeys(missing)))
        return f"it may be in the local store of {names}, which does not answer"

    def may_come_back(self, search: S) -> bool:
        """Return whether a task is worth waiting for, because it was at a peer that is away.

        It is not enough that a call on the fast path may be at such a peer, since a call that is
        lost can be submitted again.
        """
        leaders, task = self._leaders, search.task
        if leaders.has_drained_keeper(task):
            return False
        if search.peer and not self._catalogue.is_revoked(search.peer):
            return True
        if leaders.has_unknown_keeper(task):
            return True
        return was_drawn_for_local_store(task) and bool(leaders.absent_keepers(task))


class Absentees:
    """Tracks the absent peers that may have a question which the live members are asked for.

    Attributes:
        has_unknown: The question's id named an unknown peer when the members were last asked.
    """

    def __init__(self, question: str, catalogue: Catalogue, leaders: Leaders) -> None:
        self._question = question
        self._catalogue = catalogue
        self._leaders = leaders
        self._absent: list[bytes] = []
        self._known: set[bytes] = set()
        self._unmet: set[bytes] = set()
        self.has_unknown = False

    def members_asked(self) -> None:
        """Record which peers that may have the question are absent as the members are asked.

        A peer that returns later has missed this round all the same.
        """
        self._absent = self._leaders.absent_keepers_of_question(self._question)
        self._known = self._leaders.known_peers()
        self.has_unknown = self._leaders.has_unknown_keeper(self._question)

    def reported(self, keepers: Iterable[bytes]) -> None:
        """Add the absent peers that a member has named and that this peer does not know."""
        self._unmet |= set(keepers) - self._known

    def peers(self) -> tuple[bytes, ...]:
        """Return the absent peers that may have the question, possibly with repetitions."""
        unmet = [peer for peer in sorted(self._unmet) if not self._catalogue.has_departed(peer)]
        return (*self._absent, *self._leaders.absent_keepers_of_question(self._question), *unmet)
