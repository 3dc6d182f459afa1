"""Decides whether a restarted peer may go on numbering its writes in its last generation.

A peer whose disk has lost ops would use their numbers again, and the members would treat that as a
fork. A new generation is always safe, but every version vector then has one more chain for ever.

The disk's *epoch* decides first (`local_writes`). While it is unchanged, the host has not rebooted
and the folder is no copy, so the journal has every op that has left this peer, even after a kill.
The epoch misses only a file system that was rolled back under a running host. For that case, the
journal names this peer's *recipients*, which are the neighbours that get its writes, and the peer
asks them for the last op that they have seen. It keeps its generation if all of them answer, and
nobody has seen more. A member that goes away stops being a recipient, so later restarts do not wait
for it. Only members that an old copy does not name can hold lost ops unnoticed.

Writes wait for the answers only for `starting_ns`. But the peer goes on asking until it has to
write, so a mesh that starts slowly does not use up a chain for each peer.

Without an epoch, or without that record, a power cut may have lost ops that any one member holds.
The peer then has to hear from every peer that it remembers, and does not try if there are many.

Invariants:
    board-restart-asks-few: A restart asks only the neighbours of before and after it, or at most
        `ASKED_LIMIT` further peers.
"""

from collections.abc import Collection, Iterator

import msgspec

from protocols.blackboard.messages import AskOwn
from protocols.blackboard.parameters import BoardParameters
from protocols.blackboard.records import RecipientsKept
from protocols.machine import Instant
from protocols.neighbours import Overlay
from protocols.outbox import Outbox

ASKED_LIMIT = 16
"""The most remembered peers that a restart asks if its disk names no recipients."""
FIRST_REPEAT_PART = 4
"""The question is first repeated after this part of `starting_ns`, and the pause then doubles."""


class _Check(msgspec.Struct):
    generation: int
    required: dict[bytes, None]
    ends: Instant | None
    repeat_at: Instant
    pause_ns: int
    answered: dict[bytes, None] = {}


class RestartCheck:
    """Keeps the list of recipients in the journal, and asks them after a restart."""

    def __init__(
        self,
        parameters: BoardParameters,
        members: Collection[bytes],
        overlay: Overlay,
        outbox: Outbox,
        has_epoch: bool,
    ) -> None:
        self._starting_ns = parameters.starting_ns
        self._members = members
        self._overlay = overlay
        self._outbox = outbox
        self._has_epoch = has_epoch
        self._kept: RecipientsKept | None = None
        self._check: _Check | None = None

    # The recipients.

    def note_recipients(self) -> None:
        """Journal the neighbours if they have changed, unless the earlier ones are being asked."""
        if self._check is None and self._has_epoch:
            peers = self._overlay.neighbours()
            if self._kept is None or self._kept.peers != peers:
                self._kept = RecipientsKept(peers)
                self._outbox.persist(self._kept)

    def restore(self, record: RecipientsKept) -> None:
        """Load the recipients from the journal."""
        self._kept = record if self._has_epoch else None

    def snapshot(self) -> Iterator[RecipientsKept]:
        """Yield the journal record of the recipients, if there is one."""
        if self._kept is not None:
            yield self._kept

    # Asking.

    @property
    def ends(self) -> Instant | None:
        """When writes stop waiting for the answers, or None if they do not wait."""
        return None if self._check is None else self._check.ends

    @property
    def is_unsure(self) -> bool:
        """Whether answers are missing, so that a write would need a new generation."""
        return self._check is not None

    def begin(self, generation: int, others: Collection[bytes], now: Instant) -> bool:
        """Begin to wait for answers, or return False if too many of the `others` would have to."""
        if self._kept is None and len(others) > ASKED_LIMIT:
            return False
        required = dict.fromkeys(others if self._kept is None else self._kept.peers)
        pause_ns = self._starting_ns // FIRST_REPEAT_PART
        self._check = _Check(
            generation, required, now + self._starting_ns, now + pause_ns, pause_ns
        )
        return True

    def end(self) -> None:
        """Stop asking, because this peer has kept its generation or begun another."""
        self._check = None
        self.note_recipients()

    def member_up(self, peer: bytes) -> None:
        """Ask a member that has come up, if its answer is required."""
        if self._check is not None and peer in self._check.required:
            self._outbox.send(peer, AskOwn(self._check.generation))

    def answered(self, peer: bytes) -> None:
        """Note that a peer has seen no lost op, and end the check if that was the last answer."""
        check = self._check
        if check is not None and (peer in self._members or peer in check.required):
            check.answered[peer] = None
            if not self._unanswered(check) or self._has_enough(check):
                self.end()

    def _has_enough(self, check: _Check) -> bool:
        """Return whether the wait is over, and only new neighbours have not answered."""
        is_answered = all(peer in check.answered for peer in check.required)
        return check.ends is None and self._kept is not None and is_answered

    def _unanswered(self, check: _Check) -> list[bytes]:
        awaited = dict.fromkeys((*check.required, *self._overlay.neighbours()))
        return [peer for peer in awaited if peer not in check.answered]

    def neighbours_added(self, peers: Collection[bytes]) -> None:
        """Ask new neighbours too, since any of them may have got a lost op from a recipient."""
        if (check := self._check) is not None:
            for peer in peers:
                if peer not in check.required and peer not in check.answered:
                    self._outbox.send(peer, AskOwn(check.generation))

    def wake(self, now: Instant) -> None:
        """When due, stop making writes wait, and ask the members that have not answered again."""
        if (check := self._check) is None:
            return
        if check.ends is not None and check.ends <= now:
            check.ends = None
        if self._has_enough(check):
            self.end()
        elif check.repeat_at <= now:
            check.pause_ns *= 2
            check.repeat_at = now + check.pause_ns
            for peer in self._unanswered(check):
                if peer in self._members:
                    self._outbox.send(peer, AskOwn(check.generation))

    def deadline(self) -> Instant | None:
        """Return when `wake` must next be called, or None if nothing is pending."""
        if (check := self._check) is None:
            return None
        return check.repeat_at if check.ends is None else min(check.repeat_at, check.ends)
