"""Mesh version 14 has no `proposals`. Each peer sends its statement to every member instead.

It does so whenever its version vector, its floor or its live ops have changed, and every member
journals and keeps the newest statement of each peer. All of that ends with the finalisation.

Invariants:
    board-statements-bounded: Only one statement of each remembered peer is kept.
"""

from collections.abc import Collection, Iterator

from protocols.blackboard.log.version_vectors import (
    Reach,
    least,
    prefixes_of,
    reaches_of,
    vector_of,
)
from protocols.blackboard.messages import Frontier, FrontierShown
from protocols.blackboard.records import FrontierHeard, MemberAbsent
from protocols.blackboard.store import Store
from protocols.blackboard.sync.proposals import Stable
from protocols.blackboard.sync.roster import Roster
from protocols.blackboard.sync.statements import decode_statement, read_statement, sign_statement
from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, Now
from protocols.outbox import Outbox
from protocols.versions import ActiveVersion


class StatementExchange:
    """Sends this peer's statements to all members, and keeps theirs."""

    def __init__(
        self,
        keyring: Keyring,
        store: Store,
        roster: Roster,
        members: Collection[bytes],
        version: ActiveVersion,
        outbox: Outbox,
    ) -> None:
        self._keyring = keyring
        self._store = store
        self._roster = roster
        self._members = members
        self._version = version
        self._outbox = outbox
        self._kept: dict[bytes, tuple[Frontier, FrontierHeard]] = {}
        """The newest statement of each peer, also of this one."""

    @property
    def is_in_use(self) -> bool:
        """Whether the mesh's version still needs the exchange."""
        return not self._version.allows("board.proposal-shown")

    # This peer's statements.

    def member_up(self, peer: bytes, now: Now) -> None:
        """Send a new member this peer's statement. An empty blackboard needs none."""
        if not self.is_in_use:
            return
        if self._keyring.peer not in self._kept and self._store.chains.states:
            self._make_statement(now)
        if (mine := self._kept.get(self._keyring.peer)) is not None:
            self._outbox.send(peer, FrontierShown(mine[1].body, mine[1].signature))

    def _make_statement(self, now: Now) -> FrontierShown:
        number = now.wall_ns // MILLISECOND_NS
        if (mine := self._kept.get(self._keyring.peer)) is not None:
            # Members accept only higher numbers, even if the clock has been set back.
            number = max(number, mine[0].number + 1)
        said, shown = sign_statement(self._keyring, self._store, number)
        # Members collect on this statement, so the ops that it covers must survive a power cut.
        self._keep(said, shown, number, sync=True)
        return shown

    def _keep(self, said: Frontier, shown: FrontierShown, wall_ms: int, sync: bool) -> None:
        record = FrontierHeard(shown.body, shown.signature, wall_ms)
        self._kept[said.author] = (said, record)
        self._outbox.persist(record, sync=sync)

    @property
    def has_work(self) -> bool:
        """Whether this peer's statement is outdated, or statements have outlived their use."""
        if not self.is_in_use:
            return bool(self._kept)
        store, mine = self._store, self._kept.get(self._keyring.peer)
        if mine is None:
            return bool(store.chains.states)
        return (
            mine[0].live != store.live_digest()
            or mine[0].vector != reaches_of(store.chains.known())
            or mine[0].floor != vector_of(store.floor)
        )

    def work(self, now: Now) -> None:
        """Send all members a new statement if one is needed, or drop all after the finalisation."""
        if not self.is_in_use:
            self._kept.clear()
        elif self.has_work:
            shown = self._make_statement(now)
            for peer in self._members:
                self._outbox.send(peer, shown)

    # The members' statements.

    def take(self, link: bytes, shown: FrontierShown, now: Now) -> bool:
        """Verify and store a member's statement, and return whether it was accepted as newer."""
        said, known = read_statement(self._keyring, link, shown, self._outbox), self._kept.get(link)
        if said is None or (known is not None and known[0].number >= said.number):
            return False
        self._roster.meet(link)
        if link not in self._roster.met:
            return False
        self._keep(said, shown, now.wall_ns // MILLISECOND_NS, sync=False)
        return True

    def vector_of(self, peer: bytes) -> tuple[Reach, ...]:
        """Return the prefixes that a peer has last stated, if any."""
        return vector_of(prefixes_of(self._kept[peer][0].vector)) if peer in self._kept else ()

    def forget_departed(self) -> None:
        """Drop the statements of the peers that the roster has forgotten."""
        met, me = self._roster.met, self._keyring.peer
        self._kept = {peer: it for peer, it in self._kept.items() if peer in met or peer == me}

    def of_members(self) -> list[Frontier] | None:
        """Return the live members' statements, or None if the exchange is no longer in use."""
        if not self.is_in_use:
            return None
        return [self._kept[peer][0] for peer in self._members if peer in self._kept]

    def stable(self, peers: Collection[bytes]) -> Stable | None:
        """Return what the statements of these peers prove, or None if one has made none."""
        if not all(peer in self._kept for peer in peers):
            return None
        vectors = {peer: prefixes_of(self._kept[peer][0].vector) for peer in peers}
        written = {
            chain: last
            for peer, vector in vectors.items()
            for chain, last in vector.items()
            if chain[0] == peer
        }
        return Stable(least(vectors.values()), written)

    # Disk.

    def snapshot(self) -> Iterator[FrontierHeard]:
        """Yield the journal records of all statements. They must follow those of the roster."""
        if self.is_in_use:
            yield from (record for _, record in self._kept.values())

    def restore(self, record: FrontierHeard) -> None:
        """Load a statement. Its time is the only record of when its author was last heard from.

        Raises:
            Malformed: The record has no statement.
        """
        said = decode_statement(record.body)
        self._kept[said.author] = (said, record)
        if said.author != self._keyring.peer:
            self._roster.restore(MemberAbsent(said.author, record.wall_ms))

    def check(self) -> None:
        """Assert the invariant stated in the module docstring."""
        assert len(self._kept) <= len(self._roster.met) + 1, "board-statements-bounded"
