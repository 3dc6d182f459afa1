"""Stores the scores that people and agents give to a task, and has each counted once.

A task keeps one score for each source and agent. A request names how often its source has scored
the task before, so a late copy cannot undo a correction. The agent's record is changed only after
the commit, so a request that is repeated at the next leader is not counted again.

A result may be another task's, passed on by the cache or by a caller. The leader names that task,
and the client's peer takes the score there (`mesh/runtime/local_server/tasks/market.py`).

A workflow passes on a result only if exactly one of its calls gave the same value. Sharing a score
among several calls would be a guess, so the caller is told instead.
"""

from msgspec.structs import replace

from protocols.errors import Refused
from protocols.machine import Now
from protocols.scores import MILLION
from protocols.tasks.awards import Claim
from protocols.tasks.bounds import Score
from protocols.tasks.causes import decode_cause, owner_in
from protocols.tasks.context import LeaderContext
from protocols.tasks.events import ScoreCommitted
from protocols.tasks.lifecycle.blame import claim_in
from protocols.tasks.messages import (
    CALL,
    NIL,
    PENDING,
    TOLD_CALLS_LIMIT,
    FeedbackTold,
    FeedbackWanted,
    Redirect,
    RunAnswer,
    TasksErased,
)
from protocols.tasks.placement.agent_records import AgentRecords
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.tallies import SCORED
from protocols.tasks.state.bills import is_voting
from protocols.tasks.state.cache_keys import kept_key, key_of
from protocols.tasks.state.effects import has_voted
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.task import DONE, REFUSED, TAKER, Attempt, Task, steps_of

SOURCES_LIMIT = 64
"""How many sources can score one task."""
NO_CLAIM = Claim("", 0, "")


class Feedback:
    """Stores feedback scores with their tasks at the leader, to count in the agents' records."""

    def __init__(
        self, context: LeaderContext, gate: Gate, local: LocalStore, records: AgentRecords
    ) -> None:
        self._leaders = context.leaders
        self._store = context.store
        self._catalogue = context.catalogue
        self._local = local
        self._gate = gate
        self._records = records
        self._outbox = context.outbox

    def answer(self, link: bytes, wanted: FeedbackWanted, task: Task, now: Now) -> None:
        """Store a score for a task and answer. A dry run only says which agent it would rate."""
        if not (wanted.is_dry_run or self._local.replicate(task)):
            # A local call can give way to a twin in its partition, which would count it again.
            self._outbox.send(link, Redirect(wanted.request, PENDING))
            return
        try:
            answer = RunAnswer(wanted.request, feedback=self._carry_out(wanted, task, now))
        except Refused as error:
            answer = RunAnswer(wanted.request, error.kind, error.message)
        self._outbox.send(link, answer)

    def _carry_out(self, wanted: FeedbackWanted, task: Task, now: Now) -> FeedbackTold:
        envelope = task.envelope
        if envelope.stands_for:
            return FeedbackTold(envelope.skill, stands_for=envelope.stands_for)
        attempt = _scored_attempt(task, wanted.attempt)
        source_task, related = _behind(task, is_result=not wanted.attempt)
        claim = NO_CLAIM if attempt is None else self._claim_of(task, attempt, bool(source_task))
        source = (wanted.by, wanted.principal, claim.agent)
        scores = {(it.by, it.principal, it.agent): it for it in task.account.feedback}
        before = scores.get(source)
        changes, previous = (0, None) if before is None else (before.changes, before.value)
        if before is None and len(scores) >= SOURCES_LIMIT and wanted.by:
            raise Refused("TooLarge", f"task {task.id} has {SOURCES_LIMIT} scores, the limit")
        is_repeated = (changes, previous) == (wanted.changes + 1, wanted.value)
        if not (wanted.is_dry_run or is_repeated):
            if changes != wanted.changes:
                raise Refused("Conflict", "the same source has just scored this task: try again")
            first = before or self._first(task, wanted, claim, now)
            scores[source] = score = replace(first, value=wanted.value, changes=changes + 1)
            self._gate.note(task, feedback=tuple(scores.values()))
            self._gate.write()
            if claim.agent:
                event = ScoreCommitted(envelope.skill, envelope.version, score, previous)
                self._outbox.emit_about(task, event)
        if not wanted.is_dry_run and scores[source].is_bad:
            self._drop_from_cache(task, now)
        category = claim.category
        if claim.agent:
            record = self._records.of(envelope.skill, envelope.version, claim.agent)
            category = record.listed(category)
        if not claim.agent:
            related = (*related, *self._related(task))[:TOLD_CALLS_LIMIT]
        return FeedbackTold(
            envelope.skill, envelope.principal, 0 if attempt is None else attempt.number,
            "" if attempt is None else attempt.agent, claim.agent, category, changes,
            previous, "", bool(envelope.submitted_by), source_task, related,
            not claim.agent and has_voted(steps_of(task)),
            owner_in(envelope.cause),
        )  # fmt: skip

    def _claim_of(self, task: Task, attempt: Attempt, is_passed_on: bool) -> Claim:
        """Return the bid of the agent that a score counts for, or `NO_CLAIM`.

        An agent that has made no bid counts as sure of its own result, if it has a rival.
        """
        if (claim := claim_in(attempt)) is not None:
            return claim
        if is_passed_on or not attempt.agent or attempt.peer == TAKER:
            return NO_CLAIM
        rivals = self._catalogue.rivals((task.envelope.skill, task.envelope.version))
        # A score stays with its agent, so that it can be corrected after the rivals have gone.
        counted = [it.agent for it in task.account.feedback]
        is_judged = rivals or attempt.agent in counted
        return Claim("", MILLION, attempt.agent) if is_judged else NO_CLAIM

    def _related(self, task: Task) -> tuple[str, ...]:
        """Return the nearest ancestor that a bid has placed, the hop before, and some children.

        Only a workflow has its calls among its steps, and a plain skill's are not compared.
        """
        above = list(self._store.lineage(task))[1:]
        placed = [it.id for it in above if any(map(claim_in, it.history))][:1]
        ids = () if task.envelope.is_workflow else self._store.children.get(task.id, ())
        children = filter(None, map(self._store.tasks.get, ids))
        by_skill = {it.envelope.skill: it.id for it in children if it.state == DONE}
        cause = decode_cause(task.envelope.cause)
        before = (cause.after,) if cause is not None and cause.after else ()
        return (*placed, *before, *by_skill.values())

    def _drop_from_cache(self, task: Task, now: Now) -> None:
        if task.bounds.skill.cache_ms and task.account.digest:
            kept = (kept_key(task.account.digest),) if is_voting(task.envelope) else ()
            for member in self._leaders.knowing(now.monotonic_ns):
                self._outbox.send(member, TasksErased((), (key_of(task), *kept)))

    def _first(self, task: Task, wanted: FeedbackWanted, claim: Claim, now: Now) -> Score:
        score = Score(wanted.by, wanted.principal, wanted.value)
        if not claim.agent:
            return score
        at = self._records.of(task.envelope.skill, task.envelope.version, claim.agent).moment(now)
        return replace(
            score, agent=claim.agent, category=claim.category, confidence=claim.confidence,
            wall_ms=at.wall_ms, tick=at.ticks[SCORED],
        )  # fmt: skip


def _behind(task: Task, is_result: bool) -> tuple[str, tuple[str, ...]]:
    """Return the `source` and the `calls` of a `FeedbackTold`.

    A task passes on a child's result if no other child has given the same. What it has written to
    an entry may be anything, so that has no source.
    """
    steps = steps_of(task).by_place.values()
    calls = [it for it in steps if it.kind == CALL and it.state == DONE and (it.child or it.source)]
    has_result = is_result and task.state == DONE and task.value != NIL
    same = {it.child or it.source for it in calls if has_result and it.value == task.value}
    by_skill = {it.label: it.child or it.source for it in calls}
    source = same.pop() if len(same) == 1 else task.account.cached_from
    return source, tuple(by_skill.values())[:TOLD_CALLS_LIMIT]


def _scored_attempt(task: Task, number: int) -> Attempt | None:
    """Return the attempt that a score is about, or None for a result that needed none."""
    if number:
        attempt = task.attempt(number)
        return None if attempt is None or attempt.status == REFUSED else attempt
    if task.state == DONE:
        return task.attempt(task.decided) if task.decided else None
    if task.settled_wall or not any(each.status != REFUSED for each in task.history):
        raise Refused("NoResult", f"task {task.id} has no result to score: it is {task.state}")
    return next(each for each in reversed(task.history) if each.status != REFUSED)
