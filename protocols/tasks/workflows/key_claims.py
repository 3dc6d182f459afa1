"""Keyed children: how a task comes to live in its caller's partition, and not in its key's.

A child stays with its run, so that budgets, cancels and undo steps need no second partition. Its
key is still one task in the whole mesh, because the caller's partition first *claims* the id from
the key's partition. That one commits a forwarding row, which sends all other requests for the id
to the claimant. If the key already has a task, the caller shares that one (`shared_children.py`).

A forwarding row is deleted when the claimant confirms that it has neither the task nor a claim
under way. Each claim writes a new nonce, and a row is deleted only if it still has the nonce that
the claimant was asked about, so a later claim is never lost.

The key's partition asks every minute whether its claims are still in use (`VerifyClaims`), and
deletes the rows of those that are not (`ClaimsUnused`).

Invariants:
    claimed-first: a partition accepts a foreign id only while its claim has been granted.
"""

import random
from collections.abc import Iterator
from typing import TypeVar

import msgspec

from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.fingerprints import fingerprint
from protocols.tasks.ids import LOCAL, Ids, hint_for
from protocols.tasks.lifecycle.private_keys import KeyUser
from protocols.tasks.messages import (
    BATCH_LIMIT,
    CONFLICT,
    FOREIGN,
    GRANTED,
    NOT_HERE,
    PENDING,
    SHARED,
    UNKNOWN,
    ClaimKeys,
    ClaimsAnswer,
    ClaimsUnused,
    KeyClaim,
    VerifyClaims,
)
from protocols.tasks.options import Call
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import TimedPart, WorkLists
from protocols.tasks.records import AccountsRecorded
from protocols.tasks.routing.resender import (
    SOON_NS,
    Pace,
    Request,
    Resender,
)
from protocols.tasks.rows.tables import Forward
from protocols.tasks.state.task import Task
from protocols.tasks.workflows.shared_children import SharedChildren

PACE = Pace(500 * MILLISECOND_NS, 500 * MILLISECOND_NS)
KEPT_NS = 30 * SECOND_NS
"""A claim that no call has used for this long is given up."""
VERIFY_NS = 60 * SECOND_NS
"""How often a partition asks whether the claims on its ids are still in use."""
VERIFIED_AT_ONCE = 256
"""A partition with more claims asks about this many of them each second."""
CLAIMS_LIMIT = 65_536

T = TypeVar("T")


class Claim(Request):
    """A partition's request to store a keyed child whose id belongs to another partition.

    Each user of the key has a claim of its own.

    Attributes:
        partition: The one that is asked: the id's own, or one that has claimed it before.
        verdict: `GRANTED`, `SHARED`, `CONFLICT` or `FOREIGN` once it is known.
    """

    __slots__ = ("claimant", "verdict", "wanted")

    def __init__(self, claimant: int, wanted: KeyClaim, asked: int, verdict: int = PENDING) -> None:
        super().__init__(asked, PACE)
        self.claimant = claimant
        self.wanted = wanted
        self.verdict = verdict


class KeyClaims(TimedPart):
    """Claims the ids of keyed children for their callers' partitions, and answers such claims.

    Attributes:
        news: The ids whose claims have been decided or have ended. Calls may wait for them.
    """

    def __init__(
        self,
        context: LeaderContext,
        ids: Ids,
        shared: SharedChildren,
        rng: random.Random,
    ) -> None:
        self._leaders = context.leaders
        self._ids = ids
        self._store = context.store
        self._partitions = context.partitions
        self._shared = shared
        self._rng = rng
        self._outbox = context.outbox
        self._claims: dict[tuple[int, str], dict[KeyUser, Claim]] = {}
        """By claimant and id, and then by user, because a verdict holds only for its own."""
        self._count = 0
        self._resender: Resender[Claim] = Resender(context.leaders, context.outbox)
        self._to_verify: dict[tuple[int, str], None] = {}
        self._verified: dict[int, str] = {}
        """The last id that was asked about in each partition whose round is not complete."""
        self.due = NEVER
        """When claims are next chosen for verification."""
        self.news: set[str] = set()

    # The caller's partition.

    def claim(
        self, partition: int, task: str, call: Call, moment: Now, user: KeyUser
    ) -> Claim | None:
        """Return a partition's claim on a keyed child's id, and send the claim if it is new.

        Return None if the partition may accept the id without a claim.
        """
        now = moment.monotonic_ns
        claim = self._claims.get((partition, task), {}).get(user)
        due = 0 if claim is None else now + SOON_NS  # A claim that is made again must not spin.
        if claim is not None:
            is_other = claim.wanted.fingerprint != fingerprint(call.skill, call.input)
            if is_other and claim.verdict == SHARED:
                return Claim(partition, claim.wanted, claim.partition, CONFLICT)
            if not (
                self._is_overtaken(partition, claim) or (is_other and claim.verdict == CONFLICT)
            ):
                self._resender.set_end(claim, now + KEPT_NS)
                return claim
            self.used(claim)
        self._partitions.page_in(task, partition, moment)
        there, own = self._store.tasks.get(task), self._leaders.partition_of(task)
        if there is not None:
            if there.partition == partition:
                return None
        elif own == partition and self._partitions.by_number[own].forward(task) is None:
            return None
        # The id of the stand-in is drawn now, so that the key's task can name it as an asker.
        stand_in = self._ids.next(hint_for(partition))
        wanted = KeyClaim(task, fingerprint(call.skill, call.input), stand_in, *user)
        claim = Claim(partition, wanted, own)
        if self._count < CLAIMS_LIMIT:
            self._claims.setdefault((partition, task), {})[user] = claim
            self._count += 1
            self._store.reserved[stand_in] = None
            self._resender.schedule(claim, due)
            self._resender.set_end(claim, now + KEPT_NS)
        return claim

    def _is_overtaken(self, partition: int, claim: Claim) -> bool:
        """Return whether a grant cannot be used, so that the id has to be claimed again.

        No row records a grant to the id's own partition, so it holds only for as long as the id has
        no forwarding row. And if this peer has the id in another partition, that leadership may
        have ended unnoticed, so the caller must not join that task.
        """
        task = claim.wanted.task
        there = self._store.tasks.get(task)
        is_elsewhere = there is not None and there.partition not in (partition, LOCAL)
        is_forwarded = self._partitions.by_number[partition].forward(task) is not None
        return claim.verdict == GRANTED and (is_forwarded or is_elsewhere)

    def used(self, used: Claim) -> None:
        """Forget a request to store a keyed child in its caller's partition, which is now settled.

        The child or its stand-in exists now, or its call was refused.
        """
        partition, task = used.claimant, used.wanted.task
        claim = self._claims.get((partition, task), {}).pop(_user_in(used.wanted), None)
        if claim is not None:
            if not self._claims[partition, task]:
                del self._claims[partition, task]
            self._count -= 1
            del self._store.reserved[claim.wanted.stand_in]
            self._resender.finish(claim)
            self.news.add(task)

    def answered(self, link: bytes, message: ClaimsAnswer, now: int) -> None:
        """Record the verdicts on this leader's claims, or resend them to another partition."""
        for task, stand_in, verdict in message.verdicts:
            claims = self._claims.get((message.claimant, task), {}).values()
            claim = next((each for each in claims if each.wanted.stand_in == stand_in), None)
            if claim is None or claim.verdict != PENDING:
                continue
            if link != self._resender.leader_of(claim, now):
                continue
            if verdict in (GRANTED, SHARED, CONFLICT, FOREIGN):
                claim.verdict = verdict
                self._resender.schedule(claim, NEVER)
                self.news.add(task)
            else:
                claim.partition = verdict if verdict >= 0 else self._leaders.partition_of(task)
                self._resender.schedule(claim, now if verdict >= 0 else now + SOON_NS)

    def verify_wanted(self, link: bytes, message: VerifyClaims) -> None:
        """Tell a partition which of the task ids that were claimed from it are no longer used."""
        if message.claimant not in self._partitions.by_number:
            return
        unused = [
            (task, nonce)
            for task, nonce in message.claims
            if (message.claimant, task) not in self._claims
            and not self._partitions.has(task, message.claimant)
        ]
        if unused:
            self._partitions.confirm(message.claimant)
            self._outbox.send_for(
                message.claimant, link, ClaimsUnused(message.claimant, tuple(unused))
            )

    # The key's partition.

    def wanted(self, link: bytes, message: ClaimKeys, now: Now) -> None:
        """Answer another partition's requests to store keyed children whose ids belong here."""
        verdicts = [
            (claim.task, claim.stand_in, self._judge(message, claim, now))
            for claim in message.claims
        ]
        mark = self._outbox.mark()
        self._outbox.send(link, ClaimsAnswer(message.claimant, tuple(verdicts)))
        self._partitions.answered(mark, message.partition)

    def _judge(self, message: ClaimKeys, claim: KeyClaim, moment: Now) -> int:
        partition, claimant, now = message.partition, message.claimant, moment.monotonic_ns
        if partition not in self._partitions.by_number or claimant >= self._leaders.count:
            return NOT_HERE
        found = self._partitions.locate(claim.task, partition, moment)
        if isinstance(found, Task):
            return self._share(found, claim, claimant, now)
        if found >= 0 and found != claimant:
            self.verify(partition, claim.task)
            return found
        if found not in (UNKNOWN, claimant) or self._leaders.partition_of(claim.task) != partition:
            return NOT_HERE
        if partition != claimant:
            forward = Forward(claimant, self._rng.getrandbits(62))
            self._partitions.change(partition).set_forward(claim.task, forward)
            self.due = min(self.due, now + VERIFY_NS)
        return GRANTED

    def _share(self, task: Task, claim: KeyClaim, claimant: int, now: int) -> int:
        self._partitions.confirm(task.partition)
        if task.partition == claimant:
            return GRANTED
        if task.is_unasked and not self._store.is_named(task.id):
            self._store.replace(task)  # It had no asker left, so its key is free.
            return NOT_HERE
        if _user_in(claim).is_kept_from(task.envelope):
            return FOREIGN
        # An earlier release may have made the task's fingerprint in another way.
        if claim.fingerprint not in (
            task.fingerprint,
            fingerprint(task.envelope.skill, task.input),
        ):
            return CONFLICT
        if not task.account.is_shared:
            task.account = msgspec.structs.replace(task.account, is_shared=True)
            self._outbox.record(task, AccountsRecorded(((task.id, task.account),)))
        self._shared.asked_for(task, claim.stand_in, now)
        return SHARED

    def verify(self, partition: int, task: str) -> None:
        """Ask now whether the partition that has claimed a task id still uses that id.

        Somebody else wants the id.
        """
        self._to_verify[partition, task] = None

    def unused(self, link: bytes, message: ClaimsUnused, now: int) -> None:
        """Delete the rows that forward task ids to a partition which no longer needs those ids."""
        if link != self._leaders.of(message.claimant, now):
            return
        for task, nonce in message.claims:
            led = self._partitions.by_number.get(self._leaders.partition_of(task))
            if led is not None and led.forward(task) == Forward(message.claimant, nonce):
                self._partitions.change(led.number).set_forward(task, None)

    # Leadership changes and timers.

    def leadership_started(self, partition: int, now: Now) -> None:
        """Schedule a check of whether the ids that other partitions have claimed are still used."""
        if self._partitions.by_number[partition].has_forwards:
            self.due = min(self.due, now.monotonic_ns + VERIFY_NS)

    def leadership_ended(self, partition: int) -> None:
        """Forget the claims of a partition. Its next leader makes its own."""
        for key in [each for each in self._claims if each[0] == partition]:
            for claim in tuple(self._claims[key].values()):
                self.used(claim)

    def leaders_changed(self, peer: bytes, partition: int, now: Now) -> None:
        """Resend at once the unanswered requests to store keyed children, as leaders changed."""
        self._resender.repeat_all()

    def finish_input(self, now: int) -> None:
        """Send the due requests to store keyed children, and checks of whether claims are used."""
        if self.due <= now:
            self._choose_verifications(now)
        if self._to_verify:
            self._send_verifications(now)
        if self._resender.due <= now:
            self._send_claims(now)

    def _choose_verifications(self, now: int) -> None:
        """Go on with the round through all forwarding rows, or start the next one."""
        led = self._partitions.by_number
        cursors = self._verified or {n: "" for n, each in led.items() if each.has_forwards}
        is_any, self._verified = bool(self._verified), {}
        for number, after in cursors.items():
            tasks = led[number].forwards_after(after, VERIFIED_AT_ONCE) if number in led else []
            self._to_verify |= dict.fromkeys((number, task) for task in tasks)
            is_any = is_any or bool(tasks)
            if len(tasks) == VERIFIED_AT_ONCE:
                self._verified[number] = tasks[-1]
        self.due = now + (SECOND_NS if self._verified else VERIFY_NS) if is_any else NEVER

    def _send_claims(self, now: int) -> None:
        batches: dict[tuple[bytes, int, int], list[KeyClaim]] = {}
        for claim in self._resender.due_requests(now):
            if claim.outcome.has_failed(now):
                self.used(claim)
            elif leader := self._resender.try_leader(claim, now):
                route = (leader, claim.partition, claim.claimant)
                batches.setdefault(route, []).append(claim.wanted)
        for (leader, partition, claimant), claims in batches.items():
            for batch in _batches(claims):
                self._outbox.send(leader, ClaimKeys(partition, claimant, batch), prompt=True)

    def _send_verifications(self, now: int) -> None:
        batches: dict[tuple[int, int], list[tuple[str, int]]] = {}
        for partition, task in self._to_verify:
            led = self._partitions.by_number.get(partition)
            if led is not None and (forward := led.forward(task)) is not None:
                batches.setdefault((partition, forward.partition), []).append((task, forward.nonce))
        self._to_verify.clear()
        for (partition, claimant), claims in batches.items():
            if leader := self._leaders.of(claimant, now):
                for batch in _batches(claims):
                    self._outbox.send_for(partition, leader, VerifyClaims(claimant, batch))

    def work_lists(self) -> WorkLists:
        """Return the newly decided claims, and the claims to verify or to send."""
        return self.news, self._to_verify, self._resender.times

    def deadline(self) -> int:
        """Return when claims on keyed children's ids next have to be sent, verified or acted on."""
        return 0 if self.news or self._to_verify else min(self._resender.due, self.due)


def _user_in(claim: KeyClaim) -> KeyUser:
    return KeyUser(claim.principal, claim.is_private, claim.is_by_token)


def _batches(items: list[T]) -> Iterator[tuple[T, ...]]:
    for at in range(0, len(items), BATCH_LIMIT):
        yield tuple(items[at : at + BATCH_LIMIT])
