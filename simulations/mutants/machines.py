"""Guards of the core, gossip, auction and tasks."""

import contextlib
import itertools
from collections.abc import Callable, Iterable
from typing import Any
from unittest.mock import patch

import msgspec

from mesh.core import offers
from mesh.core.admission import Admission
from mesh.core.gate import Gate
from protocols.auction import issuer
from protocols.auction.supply import Grants, Supply
from protocols.auction.urgency import Urgency
from protocols.credentials import decode_chain
from protocols.gossip import gossip, members
from protocols.gossip.anti_entropy import AntiEntropy
from protocols.gossip.members import Merge, Roster
from protocols.gossip.own_record import OwnRecord
from protocols.gossip.parameters import GossipParameters
from protocols.machine import Now
from protocols.tasks import messages
from protocols.tasks.commands import LeaseTold
from protocols.tasks.lifecycle import poison, submission
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.lifecycle.losses import Losses
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.lifecycle.reclaiming import Reclaiming
from protocols.tasks.lifecycle.worker_liveness import WorkerLiveness
from protocols.tasks.local_store.replay import JournalReplay
from protocols.tasks.messages import Results
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import NEVER
from protocols.tasks.placement import pools as placement
from protocols.tasks.placement.exclusive import Exclusion
from protocols.tasks.placement.pools import BoardPool, Claim
from protocols.tasks.placement.queue import Queue
from protocols.tasks.state.task import CONFIRMING, LOST, RENEW, Attempt, Task
from protocols.tasks.state.timers import Timers
from protocols.tasks.worker import jobs, worker
from protocols.tasks.worker.delivery import Delivery
from protocols.tasks.worker.jobs import Hosted
from protocols.tasks.worker.worker import Worker
from protocols.trust import Trust
from simulations.mutants.patches import Mutant, Patch, Patches, nothing
from simulations.world.keyrings import SimulatedKeyring


def _gate_forgets() -> Patch:
    add = Gate.add

    def prompt_add(self: Gate, machine: str, effect: Any, prompt: bool) -> None:
        add(self, machine, effect, True)

    return patch.object(Gate, "add", prompt_add)


def _credentials_only_decoded() -> Patch:
    """Gossip decodes the credential of each record that is admitted, so it must be well formed."""
    return patch.object(
        Admission, "_check_credential", lambda _, record, now: decode_chain(record.credential)
    )


def _lost_workers_ignored() -> Patch:
    results = Attempts.results

    def without_losses(self: Attempts, link: bytes, message: Results, now: Now) -> None:
        kept = tuple(each for each in message.outcomes if each.status != LOST)
        results(self, link, Results(message.batch, kept), now)

    return patch.object(Attempts, "results", without_losses)


def _ack_at_once() -> Patch:
    send = TaskOutbox.send

    def eager(
        self: TaskOutbox, to: bytes, message: msgspec.Struct, *, prompt: bool = False, **more: Any
    ) -> None:
        send(self, to, message, prompt=prompt or isinstance(message, messages.ResultsAck), **more)

    return patch.object(TaskOutbox, "send", eager)


def _older_incarnations() -> Patch:
    def merge(self: Roster, record: Any, envelope: Any, now: int) -> Merge:
        member = self.members.get(record.peer)
        if member is None:
            return self._add_member(record, envelope, now)
        # This gets past the assertion, and leaves the other differences to be reported.
        member.record = msgspec.structs.replace(member.record, incarnation=record.incarnation)
        self._update(member, record, envelope, now)
        return Merge.NEWER

    return patch.object(Roster, "merge", merge)


def _any_peers_result() -> Patch:
    results = Attempts.results

    def believing(self: Any, link: bytes, message: messages.Results, now: Any) -> None:
        tasks = self._store.tasks
        for outcome in message.outcomes:
            task = tasks.get(outcome.task)
            attempt = task.attempt(outcome.attempt) if task is not None else None
            if attempt is not None:
                one = messages.Results(message.batch, (outcome,))
                results(self, attempt.peer, one, now)

    return patch.object(Attempts, "results", believing)


def _keys_do_not_attach() -> Patch:
    numbers = itertools.count()
    return patch.object(submission, "keyed_id", lambda space, key: f"{key}{next(numbers)}"[-48:])


def _again(method: str) -> Callable[[], Patch]:
    return lambda: patch.object(Losses, method, nothing)


def _runs_twice() -> Patch:
    assign = Worker.assign

    def forgetful(self: Any, link: bytes, message: Any, now: Any) -> None:
        jobs = self._jobs.get(link, {})
        for job in message.jobs:
            jobs.pop((job.task, job.attempt), None)
        self._delivery._recent.clear()  # noqa: SLF001 - a mutant is an insider
        assign(self, link, message, now)

    return patch.object(Worker, "assign", forgetful)


def _parked_keep_their_slot() -> Patch:
    return patch.object(Worker, "parked", nothing)


def _restart_forgets_attempts() -> Patch:
    apply = JournalReplay.apply

    def forgetful(self: JournalReplay, record: msgspec.Struct) -> None:
        if type(record).__name__ != "AttemptsRecorded":
            apply(self, record)

    return patch.object(JournalReplay, "apply", forgetful)


def _restart_forgets_ends() -> Patch:
    apply = JournalReplay.apply

    def forgetful(self: JournalReplay, record: msgspec.Struct) -> None:
        if type(record).__name__ != "EndsRecorded":
            apply(self, record)

    return patch.object(JournalReplay, "apply", forgetful)


def _no_schema_of_time() -> Patch:
    return patch.object(Timers, "deadline", nothing)


def _losses_uncounted() -> Patch:
    return patch.object(Outcomes, "lost", nothing)


def _late_results_ignored() -> Patch:
    return patch.object(Attempts, "_late", nothing)


def _ends_untold() -> Patch:
    return patch.object(Outcomes, "tell_again", nothing)


def _restarts_unnoticed() -> Patch:
    member_up = WorkerLiveness.member_up

    def unnoticed(self: WorkerLiveness, member: Any, now: Any) -> None:
        self.forget_peer(member.peer)
        member_up(self, member, now)

    return patch.object(WorkerLiveness, "member_up", unnoticed)


def _unswept() -> Patch:
    return Patches(
        patch.object(Losses, "sweep", nothing),
        patch.object(Losses, "sweep_at", lambda *_: NEVER),
    )


def _timeless() -> Patch:
    return Patches(
        patch.object(Hosted, "due", property(lambda _: NEVER, nothing)),
        patch.object(Losses, "sweep", nothing),
        patch.object(Losses, "sweep_at", lambda *_: NEVER),
    )


def _offered_once() -> Patch:
    begin = BoardPool._begin  # noqa: SLF001  # the guard that is taken out

    def once(self: BoardPool, units: int, now: int) -> None:
        if self.number:
            self._repost_at = NEVER
        else:
            begin(self, units, now)

    return patch.object(BoardPool, "_begin", once)


def _first_come(offer: str, claims: Iterable[Claim], units: int) -> dict[bytes, int]:
    given: dict[bytes, int] = {}
    for claim in sorted(claims, key=lambda each: each.peer):
        if units > 0 and claim.places:
            given[claim.peer] = min(units, claim.places)
            units -= given[claim.peer]
    return given


def _all_to_one(offer: str, claims: Iterable[Claim], units: int) -> dict[bytes, int]:
    for claim in claims:
        return {claim.peer: units} if units else {}
    return {}


def _believed_at_once() -> Patch:
    results = Attempts.results

    def believing(self: Attempts, link: bytes, message: Results, now: Now) -> None:
        results(self, link, message, now)
        for outcome in message.outcomes:
            task = self._store.tasks.get(outcome.task)  # as `results` does
            lease = None if task is None else task.lease
            if lease is not None and lease.state == CONFIRMING and lease.request:
                yes = (True, "", "", lease.token, lease.ends_ms)
                self.lease_told(LeaseTold(lease.request, RENEW, lease.name, *yes), now)

    return patch.object(Attempts, "results", believing)


def _given_back_by_anybody() -> Patch:
    ended = Exclusion.ended

    def hasty(self: Exclusion, task: Task, attempt: Attempt) -> None:
        attempt.is_over = True
        ended(self, task, attempt)

    return patch.object(Exclusion, "ended", hasty)


class _RunsOn(contextlib.ExitStack):
    """Mutant: workers ignore lease expiry."""

    def __enter__(self) -> "_RunsOn":
        for module in (jobs, worker):
            self.enter_context(patch.object(module, "lease_until", lambda *_: NEVER - 1))
        return self


_CRASHES = ("crash-storm", "disk-trouble", "nested-crashes", "everything-at-once")
_LOCAL = ("cut-off-restarts", "cut-off", "pair")
"""Scenarios in which tasks stay in the journal of a local store."""
_LOSS = ("lossy", "partition-heal", "everything-at-once", "nested-crashes")

MACHINE_MUTANTS = (
    Mutant("effects leave before their record is on disk", _gate_forgets, ("unwritten",)),
    Mutant("a leader acknowledges before its record", _ack_at_once, _CRASHES),
    Mutant(
        "signatures are not checked",
        lambda: patch.object(SimulatedKeyring, "verify", lambda *_: True),
        ("byzantine-inflater", "byzantine-slanderer", "slander-by-two"),
    ),
    Mutant(
        "credentials are not checked",
        _credentials_only_decoded,
        ("byzantine-ghosts",),
    ),
    Mutant(
        "revocations are not heeded",
        lambda: patch.object(Trust, "_revoke", nothing),
        ("revoked", "byzantine-outcast"),
    ),
    Mutant(
        "a revoked peer is listened to",
        lambda: patch.object(Admission, "is_deaf_to", lambda self, link: link in self.isolated),
        ("revoked",),
    ),
    Mutant(
        "a restart forgets who was revoked",
        lambda: patch.object(Trust, "restore", nothing),
        ("revoked",),
    ),
    Mutant("old incarnations are taken", _older_incarnations, ("start", "churn")),
    Mutant(
        "incarnations have no limit",
        lambda: patch.object(gossip, "INCARNATION_LIMIT", 1 << 63),
        ("byzantine-inflater", "churn"),
    ),
    Mutant(
        "nobody refutes",
        lambda: patch.object(OwnRecord, "refute", nothing),
        ("slander-by-two", "paused-peer", "partition-heal", "everything-at-once"),
    ),
    Mutant(
        "views are not compared, and rumours are sent four times",
        lambda: Patches(
            patch.object(AntiEntropy, "views_differ", nothing),
            patch.object(GossipParameters, "retransmissions", lambda *_: 4),
        ),
        ("start",),
    ),
    Mutant("a result counts from anybody", _any_peers_result, ("byzantine-meddler", "liars")),
    Mutant(
        "a reveal need not match its commitment",
        lambda: patch.object(issuer, "opens", lambda *_: True),
        ("byzantine-underbidder",),
    ),
    Mutant("a key makes a new task each time", _keys_do_not_attach, ("calm", "crash-storm")),
    Mutant("attempts at a dead peer are not retried", _again("peer_lost"), ("quick-restarts",)),
    Mutant("attempts are not asked after", _unswept, _LOSS),
    Mutant("a repeated assignment runs again", _runs_twice, ("one-way", "partition-heal")),
    Mutant("a parked handler keeps its slot", _parked_keep_their_slot, ("nested",)),
    Mutant("a restart forgets attempts", _restart_forgets_attempts, _LOCAL),
    Mutant("a restart forgets ends", _restart_forgets_ends, _LOCAL),
    Mutant("deadlines are not kept", _no_schema_of_time, ("calm", "sick")),
    Mutant("a lost attempt is not retried", _losses_uncounted, ("crash-storm", "partition-heal")),
    Mutant(
        "late results are thrown away",
        _late_results_ignored,
        ("paused-peer", "partition-heal", "everything-at-once"),
    ),
    Mutant("the end of a known task is not told again", _ends_untold, ("calm",)),
    Mutant("a peer's restart goes unnoticed", _restarts_unnoticed, ("quick-restarts",)),
    Mutant(
        "a part does not declare its timers",
        lambda: patch.object(placement.Pools, "work_lists", lambda _: ()),
        ("calm",),
    ),
    Mutant("nothing ever times out", _timeless, ("sick", "everything-at-once")),
    Mutant(
        "results are sent once",
        lambda: Patches(
            patch.object(Delivery, "wake", nothing),
            patch.object(Delivery, "deadline", lambda _: NEVER),
        ),
        _LOSS,
    ),
    Mutant(
        "all submitters have one share",
        lambda: patch.object(
            Queue, "push", lambda q, task: q.add(task, task.envelope.priority, "")
        ),
        ("tenants",),
    ),
    Mutant(
        "hosts recall no slots for urgent work",
        lambda: patch.object(Urgency, "recall", nothing),
        ("tenants",),
    ),
    Mutant(
        "what waits behind a slow task is not asked back",
        lambda: patch.object(Reclaiming, "_ask", nothing),
        ("mixed-durations",),
    ),
    Mutant(
        "slots are granted beyond capacity",
        lambda: patch(
            "protocols.auction.supply.HostedSkill.free",
            property(lambda self: 64),
        ),
        ("calm", "nested"),
    ),
    Mutant(
        "a caller's limits on bids are ignored",
        lambda: patch("protocols.tasks.bounds.BidLimits.objection", lambda *_: ""),
        ("prices",),
    ),
    Mutant(
        "dear hosts are on every shortlist",
        lambda: patch("protocols.tasks.placement.tiers._wait_between", lambda *_: 0),
        ("prices",),
    ),
    Mutant(
        "leases never end",
        lambda: Patches(
            patch.object(Grants, "expired", lambda *_: iter(())),
            patch.object(Grants, "deadline", nothing),
        ),
        ("lossy", "partition-heal", "crash-storm"),
    ),
    Mutant(
        "labels are not asked for",
        lambda: patch.object(Supply, "labels_of", lambda *_: ("eu", "gpu")),
        ("workers",),
    ),
    Mutant("the report of a lost worker is ignored", _lost_workers_ignored, ("workers-lost",)),
    Mutant(
        "suspects of poison run beside each other",
        lambda: patch.object(worker, "holds_suspect", lambda held: False),
        ("everyday",),
    ),
    Mutant(
        "a poison task is stopped after three peers",
        lambda: patch.object(poison, "POISON_PEERS", 3),
        ("everyday",),
    ),
    Mutant("an offer is made once", _offered_once, ("stigmergy",)),
    Mutant(
        "a claimed place is used again and again",
        lambda: patch.object(BoardPool, "spend", lambda self: None),
        ("stigmergy",),
    ),
    Mutant(
        "whoever comes first wins",
        lambda: patch.object(placement, "winners", _first_come),
        ("stigmergy",),
    ),
    Mutant(
        "one claimer is given more than it claimed",
        lambda: patch.object(placement, "winners", _all_to_one),
        ("stigmergy",),
    ),
    Mutant(
        "marks are gone before they are read",
        lambda: patch.object(offers, "BEFORE_ALL_TIME", 1 << 60),
        ("stigmergy",),
    ),
    Mutant(
        "an exclusive result counts before the log has said so", _believed_at_once, ("exclusive",)
    ),
    Mutant(
        "an exclusive attempt whose end nobody knows gives its lease back",
        _given_back_by_anybody,
        ("exclusive-cut-off",),
    ),
    Mutant(
        "a member's hosting limit is ignored",
        lambda: patch.object(members, "limit_of", lambda chain: ()),
        ("byzantine-squatter",),
    ),
    Mutant(
        "a worker runs on when the lease of an attempt is over", _RunsOn, ("exclusive-outlasting",)
    ),
)
