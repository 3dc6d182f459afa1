"""Finds out which ops all members have, by having them sign one proposed version vector.

    a peer has garbage --its turn comes--> it proposes its vector --> each member gets those ops,
    syncs its journal and signs --> a peer that has every signature collects

Every peer keeps the newest proposal with its signatures, and the last one that all had signed.
Proposals are ordered by their numbers, so concurrent ones end with the same winner everywhere. The
members take turns a few seconds apart, in an order that each proposal shuffles, so there is usually
only one. Nothing depends on the proposer once its proposal is out.

A signature lists the few *differences* of its signer's vector from the proposed one. These are the
signer's own writes beyond it, which a peer must have before it drops a tombstone that may hide one
of them, and the chains in which it still lacks ops after a wait. So an op that does not spread
holds up only its own chain. It also has its signer's time, by which expired ops are collected.

Proposals and signatures go from their origin to its neighbours, and from there along the branches
of the overlay's tree, in batches. A peer that lacks signatures asks its neighbours and the stranger
at growing intervals, which repairs a tree that a dead or lying peer has cut. The same request shows
who lacks the proposal. A peer receives each signature about once, and the period between proposals
grows with the mesh, so its traffic for each second does not.

A dishonest member can hold collection up by not signing. It cannot make a peer collect early, since
each peer verifies every signature itself.

Invariants:
    board-signed-is-synced: A peer signs only for ops that would survive a power cut.
    board-proposals-bounded: A peer keeps two proposals, each with one signature of a member, and
        adopts others' proposals only at a limited rate.
"""

import hashlib
import random
from collections.abc import Collection, Iterable
from functools import partial
from typing import NamedTuple

import msgspec

from protocols.blackboard.log.version_vectors import Chain, prefixes_of
from protocols.blackboard.messages import (
    DIFFERENCES_LIMIT,
    PROPOSAL_ID_BYTES,
    SIGNATURES_PER_MESSAGE_LIMIT,
    SIGNER_PREFIX_BYTES,
    AskSignatures,
    Proposal,
    ProposalShown,
    Signature,
    SignaturesShown,
)
from protocols.blackboard.parameters import MEMBERS_LIMIT, BoardParameters
from protocols.blackboard.records import ProposalSigned
from protocols.blackboard.store import Store
from protocols.blackboard.sync.retired_lists import PROPOSAL, Completion, RetiredLists
from protocols.blackboard.sync.shared_clock import SharedClock
from protocols.errors import Malformed
from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, Instant, Now
from protocols.neighbours import Overlay
from protocols.outbox import Outbox
from protocols.quorum import tolerated
from protocols.wire import decode_as, encode

PROPOSAL_DOMAIN, SIGNATURE_DOMAIN = "board.proposal", "board.signature"
PEERS_PER_INTERVAL = 10
"""The period between proposals is one `frontier_interval_ns` for every so many peers."""
BATCHES_PER_INTERVAL, TURNS_PER_INTERVAL = 20, 5
"""The parts of that interval for which signatures are batched, and between two turns to propose."""
BACKOFF_LIMIT = 8
"""The most periods between proposals, while they stay unsigned or have nothing new."""
ADOPTED_LIMIT = 6
"""How many proposals a peer adopts in a burst. It then adopts two in each period."""
AHEAD_LIMIT_MS = 30 * 24 * 3600 * 1000
"""How far a proposal's number may be ahead of the clock, so that a higher one always exists."""

_decoder = msgspec.msgpack.Decoder(Proposal)


class Stable(NamedTuple):
    """What some peers have signed for.

    Attributes:
        frontier: The ops that all of them have on disk.
        written: The ops that each had written itself by then.
        passed_ms: A time that had passed on all their clocks but f, or 0 if that is unknown.
    """

    frontier: dict[Chain, int]
    written: dict[Chain, int]
    passed_ms: int = 0


def proposal_id(body: bytes) -> bytes:
    """Return the hash by which signatures name an encoded proposal."""
    return hashlib.blake2b(body, digest_size=PROPOSAL_ID_BYTES, person=b"board-proposal").digest()


def signed_bytes(
    proposal: bytes, differences: tuple[tuple[bytes, int, int], ...], wall_ms: int
) -> bytes:
    """Return what a member signs for the proposal with this id."""
    return proposal + encode((differences, wall_ms))


class _Adopted:
    """A proposal that this peer has adopted, and the verified signatures for it."""

    def __init__(
        self, said: Proposal, shown: ProposalShown, retired: Completion, at: Instant
    ) -> None:
        self.number = said.number
        self.id = proposal_id(shown.body)
        self.vector = prefixes_of((*said.vector, *retired.vector))
        self.shown = shown
        self.at = self.heard_at = at
        self.signatures: dict[bytes, Signature] = {}
        self.is_complete = False
        """Whether there was a moment at which every live member had signed it."""

    def stable(self, peers: Collection[bytes]) -> Stable | None:
        signatures = self.signatures
        if not all(peer in signatures for peer in peers):
            return None
        frontier, signers = dict(self.vector), set(peers)
        written = {chain: last for chain, last in frontier.items() if chain[0] in signers}
        for peer in peers:
            for writer, generation, last in signatures[peer].differences:
                if last < frontier.get((writer, generation), 0):
                    frontier[writer, generation] = last
                if writer == peer:
                    written[writer, generation] = last
        clocks = sorted(signatures[peer].wall_ms for peer in peers)
        return Stable(frontier, written, clocks[tolerated(len(clocks) + 1)] if clocks else 0)


class Proposals:
    """Makes, signs and forwards proposals, and gathers the members' signatures."""

    def __init__(
        self,
        keyring: Keyring,
        parameters: BoardParameters,
        rng: random.Random,
        store: Store,
        clock: SharedClock,
        lists: RetiredLists,
        members: Collection[bytes],
        met: Collection[bytes],
        overlay: Overlay,
        outbox: Outbox,
    ) -> None:
        """`met` has the peers whose proposals and signatures count (`roster`)."""
        self._keyring = keyring
        self._me = keyring.peer
        self._interval_ns = parameters.frontier_interval_ns
        self._batch_ns = parameters.frontier_interval_ns // BATCHES_PER_INTERVAL
        self._rng = rng
        self._store = store
        self._clock = clock
        self._lists = lists
        self._members = members
        self._met = met
        self._overlay = overlay
        self._outbox = outbox
        self._newest: _Adopted | None = None
        self._complete: _Adopted | None = None
        """The last complete proposal before the newest."""
        self._backoff = 1
        self._paid_until: Instant = 0
        """Each adopted proposal moves this half a period on, which limits their rate."""
        self._unforwarded: list[tuple[bytes, Signature]] = []
        """New signatures, each with the link that it came from."""
        self._forward_at: Instant | None = None
        self._check_at: Instant | None = None
        self._pause_ns = 0

    def stable(self, peers: Collection[bytes]) -> Stable | None:
        """Return what the newest proposal with the signatures of all these peers proves, if any."""
        for each in (self._newest, self._complete):
            if each is not None and (found := each.stable(peers)) is not None:
                return found
        return None

    def member_up(self) -> None:
        """Stop backing off, because the member that has not signed may be the one that is back."""
        self._backoff = 1

    def forget(self, peer: bytes) -> None:
        """Drop the signatures of a peer that no longer counts."""
        for each in (self._newest, self._complete):
            if each is not None:
                each.signatures.pop(peer, None)

    @property
    def _period_ns(self) -> int:
        peers = max(len(self._members) + 1, PEERS_PER_INTERVAL)
        return self._interval_ns * peers // PEERS_PER_INTERVAL

    # Proposals.

    def turn_at(self, wanted_since: Instant) -> Instant:
        """Return when this peer may propose, if it has had garbage to collect since that time.

        The first member in the order goes at once, then one more, then two, four and so on.
        """
        newest, start, salt = self._newest, wanted_since, 0
        if newest is not None:
            start = max(start, newest.at + self._backoff * self._period_ns)
            salt = int.from_bytes(newest.id)
        mine = int.from_bytes(self._me[:PROPOSAL_ID_BYTES]) ^ salt
        ahead = sum(int.from_bytes(it[:PROPOSAL_ID_BYTES]) ^ salt < mine for it in self._members)
        return start + ahead.bit_length() * self._interval_ns // TURNS_PER_INTERVAL

    def propose(self, now: Now) -> None:
        """Send the neighbours this peer's version vector as a new proposal."""
        number = max(self._wall_ms(now), self._order(now)[0] + 1)
        said = Proposal(self._me, number, *self._store.retirement.prefixes())
        body = encode(said)
        shown = ProposalShown(body, self._keyring.sign(PROPOSAL_DOMAIN, body))
        self._lists.complete(
            self._me, PROPOSAL, said.retired, partial(self._adopt, said, shown), now
        )
        for peer in self._overlay.neighbours():
            self._outbox.send(peer, shown)

    def take_proposal(self, link: bytes, shown: ProposalShown, now: Now) -> None:
        """Verify, adopt and forward a proposal, if it is newer than the one that this peer has."""
        if link not in self._members or not self._may_adopt(now):
            return
        try:
            said = decode_as(_decoder, shown.body, "a proposal")
        except Malformed as error:
            self._outbox.blame(link, str(error))
            return
        if (
            (said.number, proposal_id(shown.body)) <= self._order(now)
            or said.number > self._wall_ms(now) + AHEAD_LIMIT_MS
            or not (said.author in self._met or said.author == self._me)
        ):
            return
        if not self._keyring.verify(PROPOSAL_DOMAIN, said.author, shown.body, shown.signature):
            self._outbox.blame(link, "a proposal with a wrong signature")
            return
        then = partial(self._adopt_and_forward, link, said, shown)
        self._lists.complete(link, PROPOSAL, said.retired, then, now)

    def _may_adopt(self, now: Now) -> bool:
        return self._paid_until - now.monotonic_ns < ADOPTED_LIMIT * (self._period_ns // 2)

    def _adopt_and_forward(
        self, link: bytes, said: Proposal, shown: ProposalShown, retired: Completion, now: Now
    ) -> None:
        if (said.number, proposal_id(shown.body)) <= self._order(now) or not self._may_adopt(now):
            return  # Another one has come while this one waited for its retired chains.
        self._paid_until = max(self._paid_until, now.monotonic_ns) + self._period_ns // 2
        self._adopt(said, shown, retired, now)
        for peer in self._overlay.branches() if self._overlay.forwards else ():
            if peer not in (link, said.author):
                self._outbox.send(peer, shown)

    def _wall_ms(self, now: Now) -> int:
        return max(0, self._clock.shared(now).wall_ns // MILLISECOND_NS)

    def _order(self, now: Now) -> tuple[int, bytes]:
        """Return what a proposal must exceed. One that dates from a wrong clock does not count."""
        newest = self._newest
        if newest is None or newest.number > self._wall_ms(now) + AHEAD_LIMIT_MS:
            return 0, b""
        return newest.number, newest.id

    def _adopt(self, said: Proposal, shown: ProposalShown, retired: Completion, now: Now) -> None:
        at, self._lists.of_proposal = now.monotonic_ns, retired.lists
        last, self._newest = self._newest, _Adopted(said, shown, retired, at)
        if last is not None:
            if last.is_complete:
                self._complete = last
            if last.is_complete and last.vector != self._newest.vector:
                self._backoff = 1
            elif at - last.at >= self._period_ns // 2:  # Otherwise the two were concurrent.
                self._backoff = min(2 * self._backoff, BACKOFF_LIMIT)
        self._unforwarded, self._forward_at = [], None
        # Signing waits a little, so that the proposal arrives first, and a concurrent one can win.
        self._pause_ns = self._batch_ns
        self._check_at = at + self._batch_ns

    # Signatures.

    def _sign(self, newest: _Adopted, now: Now) -> None:
        """Sign a proposal once this peer has its ops, or has waited and lacks only a few chains."""
        mine, proposed, at = self._store.chains.prefixes(), newest.vector, now.monotonic_ns
        lacking = [chain for chain, last in proposed.items() if mine.get(chain, 0) < last]
        own = [it for it, last in mine.items() if it[0] == self._me and last > proposed.get(it, 0)]
        if lacking and at - newest.at < self._period_ns // 4:
            return
        if len(lacking) + len(own) > DIFFERENCES_LIMIT:
            return
        differences = tuple((*chain, mine.get(chain, 0)) for chain in sorted((*lacking, *own)))
        wall_ms = max(0, now.wall_ns // MILLISECOND_NS)
        signed = self._keyring.sign(SIGNATURE_DOMAIN, signed_bytes(newest.id, differences, wall_ms))
        signature = newest.signatures[self._me] = Signature(self._me, differences, wall_ms, signed)
        newest.heard_at = at
        # Members collect on this signature, so the ops that it covers must survive a power cut.
        self._outbox.persist(ProposalSigned(newest.number), sync=True)
        for peer in self._overlay.neighbours():
            self._send(peer, newest, [signature])

    def _send(self, peer: bytes, newest: _Adopted, signatures: list[Signature]) -> None:
        for start in range(0, len(signatures), SIGNATURES_PER_MESSAGE_LIMIT):
            batch = tuple(signatures[start : start + SIGNATURES_PER_MESSAGE_LIMIT])
            self._outbox.send(peer, SignaturesShown(newest.id, batch))

    def take_signatures(self, link: bytes, shown: SignaturesShown, now: Now) -> bool:
        """Verify and keep new signatures, and return whether they complete those of the members."""
        newest = self._newest
        if newest is None or newest.id != shown.proposal or link not in self._members:
            return False
        before, forwards = len(newest.signatures), self._overlay.forwards
        for each in shown.signatures:
            if each.signer in newest.signatures or each.signer not in self._met:
                continue
            signed = signed_bytes(newest.id, each.differences, each.wall_ms)
            if not self._keyring.verify(SIGNATURE_DOMAIN, each.signer, signed, each.signature):
                self._outbox.blame(link, "a wrong signature for a proposal")
                break
            if len(newest.signatures) < MEMBERS_LIMIT:
                newest.signatures[each.signer] = each
                if forwards:
                    self._unforwarded.append((link, each))
        if len(newest.signatures) == before:
            return False
        newest.heard_at = now.monotonic_ns
        if self._unforwarded and self._forward_at is None:
            self._forward_at = now.monotonic_ns + self._batch_ns
        if len(newest.signatures) < len(self._members) or self._unsigned(newest):
            return False
        newest.is_complete = True
        return True

    def _unsigned(self, newest: _Adopted) -> list[bytes]:
        return [peer for peer in self._members if peer not in newest.signatures]

    def _forward(self, newest: _Adopted) -> None:
        batch, self._unforwarded, self._forward_at = self._unforwarded, [], None
        for peer in self._overlay.branches() if self._overlay.forwards else ():
            self._send(peer, newest, [it for link, it in batch if peer not in (link, it.signer)])

    # Repair.

    def _ask(self, newest: _Adopted, unsigned: list[bytes]) -> None:
        """Ask the neighbours that have not signed, and one other peer for the rest."""
        neighbours, overlay = self._overlay.neighbours(), self._overlay
        silent = [peer for peer in neighbours if peer not in newest.signatures]
        for peer in silent:
            self._request(peer, newest, (peer,))
        others = [peer for peer in (*neighbours, overlay.stranger) if peer and peer not in silent]
        if others and overlay.forwards:
            self._request(self._rng.choice(others), newest, unsigned)

    def _request(self, peer: bytes, newest: _Adopted, signers: Iterable[bytes]) -> None:
        prefixes = b"".join([signer[:SIGNER_PREFIX_BYTES] for signer in signers])
        self._outbox.send(peer, AskSignatures(newest.number, newest.id, prefixes))

    def answer(self, link: bytes, ask: AskSignatures, now: Now) -> None:
        """Send a member the signatures that it lacks, or settle whose proposal is the newer one."""
        if link not in self._members:
            return
        newest, mine, theirs = self._newest, self._order(now), (ask.number, ask.proposal)
        if mine < theirs:
            self._outbox.send(link, AskSignatures(*mine, b""))
        elif newest is not None and mine > theirs:
            self._outbox.send(link, newest.shown)
        elif newest is not None and ask.signers:
            size = SIGNER_PREFIX_BYTES
            wanted = {ask.signers[at : at + size] for at in range(0, len(ask.signers), size)}
            found = [it for signer, it in newest.signatures.items() if signer[:size] in wanted]
            self._send(link, newest, found)

    # Time.

    def wake(self, now: Now) -> None:
        """When due, forward the batch of signatures, sign, and ask for the missing signatures."""
        if (newest := self._newest) is None:
            return
        at = now.monotonic_ns
        if self._forward_at is not None and self._forward_at <= at:
            self._forward(newest)
        if self._check_at is None or at < self._check_at:
            return
        if self._me not in newest.signatures:
            self._sign(newest, now)
        unsigned, period_ns = self._unsigned(newest), self._period_ns
        if unsigned and at - newest.heard_at >= 2 * self._batch_ns:
            self._ask(newest, unsigned)
        self._pause_ns = min(2 * self._pause_ns, max(period_ns // 8, self._interval_ns // 2))
        is_done = not unsigned and self._me in newest.signatures
        # After a period, whoever still has garbage makes a new proposal instead.
        self._check_at = None if is_done or at - newest.at >= period_ns else at + self._pause_ns

    def deadline(self) -> Instant | None:
        """Return when `wake` must next be called, or None if nothing is pending."""
        if self._forward_at is None or self._check_at is None:
            return self._check_at if self._forward_at is None else self._forward_at
        return min(self._forward_at, self._check_at)

    def check(self) -> None:
        """Assert the invariants listed in the module docstring."""
        for each in (self._newest, self._complete):
            count = 0 if each is None else len(each.signatures)
            assert count <= MEMBERS_LIMIT + 1, "board-proposals-bounded"
