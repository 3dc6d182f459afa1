"""Decides whether a failed attempt leaves its task to the next bidder. `outcomes.py` does the rest.

    the error is final, or no rival may still be tried    the failure takes its usual course
    a plain task that was refused after calls or writes   the same
    a plain task without a retry, after calls or writes   the same
    a task that asks for a pause after an effect          the same
    any other plain task                                  it goes to the rival
    a workflow that has had no effect                     the same, without its history
    any other workflow that declares ``fallback=True``    the same, after its undo steps

The rivals are those in the attempt's award, so a new leader decides alike. See
docs/design/workflows.md#falling-back.

A run falls back in these steps:

1. If the run may have undo steps, or has effects and children or posted chains, it winds down as if
   it had failed for good. Its status has `falls_back`, which a cancel or an expiry clears.
2. The leader returns the received messages to the mailbox, and deletes the history as in a
   continue-as-new. After effects or undo steps, it also raises the count in the run's state, from
   which workers derive keys and receipts.
3. The task is queued. Without steps it is bound to no agent, and the ranking puts those that have
   failed last. An outage counts half, so the run returns to wait for it if the other agents fail
   for good.

The failed attempt keeps its status. A result of an attempt from before the undo steps no longer
counts.

A provider's fault is recognised in the errors of `Model` and of the frameworks, by the status 401,
402, 403 or 404, a spent quota, or an outage. It may be wrapped with `raise … from`, except in
`NoRetry` or `RetryAfter`.

A reservation of more dollars than a whole budget has is no spent budget. The task falls back, which
uses a retry and does not count against the agent, unless a child has made the reservation or the
leader has just changed.

`RetryAfter`, or a pause of more than 2 s that a provider asks of `Model` or of a step without its
own `retries`, leaves a task without effects to a rival at once. Otherwise the pause is waited for,
as it is before a retry once the rivals have failed, unless the leader has changed. A framework's
client first makes its own retries.

The details have these reasons:

- A provider's fault travels in the last line of an error's message, as an outage does. It is thus
  recorded with a step, and needs no new field in the outcome of every task.
- Beginning again uses continue-as-new, whose count is already part of keys, receipts and the ids of
  questions.
- A run without effects keeps its keys. A step that raised may have had its effect all the same, and
  the next agent's try is then recognised as a repetition.
- A provider's fault uses no retry, because many agents may share one provider.

A pause counts like a provider's outage, but moves only work without effects, because a handler may
be waiting for something that it has started. A plain skill that meets a rate limit begins again at
a rival, and repeats what it has done outside the mesh, as in a retry.

Invariants:
    few-fallbacks: a task falls back only with a retry, or for the first failure of an agent's
        provider or its first pause, or to a bidder that has not had it. It has at most
        `FALLBACKS_LIMIT` failures before that.
"""

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from mesh.definitions.limits import DECLINED, NO_RETRY, STOPPED_RUNS
from protocols.tasks.awards import BEGUN_ELSEWHERE, RULED_OUT, decoded_award
from protocols.tasks.messages import ASK, BEGIN, CALL, DONE, NIL, NOTE, OPEN, RECEIVE, SPENT, UNDO
from protocols.tasks.placement.ranking import TOO_DEAR, cost_of
from protocols.tasks.records import StepSnapshot
from protocols.tasks.skill_specs import USUAL_RETRIES
from protocols.tasks.state.contributions import cost_in
from protocols.tasks.state.effects import is_harmless
from protocols.tasks.state.failures import (
    EXCEEDED,
    failed_attempts,
    failures_by_agent,
    is_outage,
    is_providers_fault,
    winner_of,
)
from protocols.tasks.state.missing_writes import MISSING
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.steps import is_undo
from protocols.tasks.state.task import DEAD, FAILED, RETRIED_STATUSES, Attempt, Task, steps_of
from protocols.wire import encode

FALLBACKS_LIMIT = 16
CANNOT_REPLAY = (*STOPPED_RUNS, "InvalidInput", "PeerGone", MISSING)
"""Kinds of errors after which a workflow's undo steps cannot be found, so they are not tried."""
GUARDRAILS = ("GuardrailTripwireTriggered", "ContentFilterError", "ModelRefusalError")
"""How the names of the errors end with which frameworks report a guardrail or a declined prompt."""
MAY_HAVE_KEYS = ("chain.post", "publish")
"""The labels of the steps whose own keys only the worker sees."""

_state = msgspec.msgpack.Decoder(list[msgspec.Raw])


class Failure(NamedTuple):
    """The status and the error of a failed attempt, and the retry delay that it has asked for."""

    status: str
    kind: str
    message: str
    retry_after_ms: int = 0


OUTAGE = Failure("failed", "", "\nThe provider of a model could not answer.")
"""Stands for a request that would wait for its provider inside its attempt."""

PAUSE = Failure("failed", "", "", 1)
"""Stands for a request whose provider has asked for a pause before the next try."""


class Fallback(NamedTuple):
    """How a failed task goes to the next bidder (a rival), or why it cannot.

    Attributes:
        obstacle: Why the run cannot fall back after all, or "".
        is_free: It uses no retry.
        has_effects: The run needs new keys, and its children have to be stopped.
    """

    obstacle: str = ""
    is_free: bool = False
    has_effects: bool = False


def fallback_for(
    store: ResidentTasks, task: Task, attempt: Attempt, failure: Failure, states_retries: bool
) -> Fallback | None:
    """Return how a task falls back after its current attempt, or None if it does not.

    `states_retries` is that of its `KnownSkill`.
    """
    if not (attempt.award and task.envelope.retries):
        return None
    if task.ending is not None or task.bounds.turn is not None:
        return None
    if _is_final(task, failure) and not _rival_may_fit(task, attempt, failure):
        return None
    if failure.status == "timeout" and _may_have_advanced(task, attempt):
        return None  # A retry goes on from there.
    earlier = [each for each in failed_attempts(task) if each is not attempt]
    is_first = winner_of(attempt) not in map(winner_of, earlier)
    is_free = is_first and (is_providers_fault(failure.message) or failure.retry_after_ms > 0)
    has_retry = task.failures < task.envelope.retries
    is_limited = has_limited_tries(task, states_retries)
    if is_extra := is_first and not (is_free or has_retry or is_limited):
        is_free = not {*bidders_at(task, attempt)} <= {*map(winner_of, (attempt, *earlier))}
    if len(earlier) >= FALLBACKS_LIMIT or not (is_free or has_retry):
        return None
    if not _has_rival(task, attempt, failure):
        return None
    effects = [each for each in steps_of(task).by_place.values() if _has_effect(store, each)]
    has_effects = bool(effects) or attempt.has_written
    if has_effects and failure.retry_after_ms and not is_providers_fault(failure.message):
        return None  # It may be waiting for what it has set in motion.
    if not task.envelope.is_workflow:
        # Without a rival this failure would be final, so nothing would repeat its effects.
        is_last = is_extra or failure.status == "rejected"
        return None if has_effects and is_last else Fallback(is_free=is_free)
    return Fallback(_obstacle(store, task, attempt, effects), is_free, bool(effects))


def has_limited_tries(task: Task, states_retries: bool) -> bool:
    """Return whether a task's retry count is a hard limit, even if some bidders have not tried.

    It is if the caller has stated the retries, or the skill has an unusual number.

    Any other task is tried at each bidder, so that broken ones cannot keep it from a healthy one.
    A skill that states the usual number is limited only once the task has cost something.
    """
    envelope = task.envelope
    if states_retries and cost_in(task.account.spent) != task.account.uncounted:
        return True
    return envelope.retries != USUAL_RETRIES or bool(envelope.stated and envelope.stated.retries)


def _may_have_advanced(task: Task, attempt: Attempt) -> bool:
    """Return whether an attempt may have recorded a step. For a restored one, any step counts."""
    is_unknown = attempt.is_restored and task.envelope.is_workflow
    return attempt.has_advanced or (is_unknown and bool(steps_of(task).by_place))


def _is_final(task: Task, failure: Failure) -> bool:
    """Return whether no rival may try, or the usual retry is the right thing."""
    status, kind, message, retry_after_ms = failure
    if is_providers_fault(message):
        return False
    if retry_after_ms and status == "failed":
        return False
    if status == "rejected":
        return not (kind == "InvalidOutput" or _is_rejected_input(kind, message))
    if not task.envelope.is_workflow:
        if status in RETRIED_STATUSES:
            return task.failures < task.envelope.retries  # A retry goes to the next bidder anyway.
        return any(map(_has_ended_for_good, steps_of(task).by_place.values()))
    if status not in ("failed", "timeout", SPENT):
        return True
    if kind in CANNOT_REPLAY or kind.endswith(GUARDRAILS):
        return True
    by_place, causes = steps_of(task).by_place, steps_of(task).status.causes
    return any(_has_ended_for_good(by_place[place]) for place in causes if place in by_place)


def _rival_may_fit(task: Task, attempt: Attempt, failure: Failure) -> bool:
    """Return whether a budget is only too small for this agent, and not for another's quote."""
    award = decoded_award(attempt.award)
    if award is None or not (attempt.is_too_dear and failure.kind == EXCEEDED):
        return False
    unfit = {bid.agent for bid in award.bids if bid.outcome == TOO_DEAR}
    return bool(
        set(bidders_at(task, attempt)) - unfit - set(failures_by_agent(task)) - {winner_of(attempt)}
    )


def _is_rejected_input(kind: str, message: str) -> bool:
    """Return whether a model could not take an input that another one might."""
    return kind == "ModelRefused" and DECLINED not in message


def _has_ended_for_good(step: StepSnapshot) -> bool:
    """Return whether the application has said that a step must not be tried again."""
    kind, message = step.error_kind, step.error_message
    if step.state != FAILED or is_providers_fault(message) or _is_rejected_input(kind, message):
        return False
    return step.kind == CALL or bytes(step.value) == NO_RETRY or kind.endswith(GUARDRAILS)


def _has_rival(task: Task, attempt: Attempt, failure: Failure) -> bool:
    """Return whether another agent has bid, and has not failed.

    After a failure that will not pass, it is worth waiting for an agent that only had an outage.
    """
    own = winner_of(attempt)
    weights, most = failures_by_agent(task), 0 if is_outage(failure.message) else 1
    return any(it != own and weights.get(it, 0) <= most for it in bidders_at(task, attempt))


def bidders_at(task: Task, attempt: Attempt) -> Iterator[str]:
    """Yield the agents that bid within the caller's limits when an attempt was placed."""
    award, limits = decoded_award(attempt.award), task.bid_limits
    for bid in () if award is None else award.bids:
        is_beyond = limits and limits.objection(cost_of(bid.cost, bid.usd), bid.confidence)
        is_within = bid.score >= 0 and not is_beyond and bid.outcome not in RULED_OUT
        if is_within or bid.outcome == BEGUN_ELSEWHERE:
            yield bid.agent


def _has_effect(store: ResidentTasks, step: StepSnapshot) -> bool:
    """Return whether a step has done what a rival must not simply do again."""
    if step.kind == CALL:
        child = store.tasks.get(step.child)
        if child is None or child.envelope.is_workflow or child.envelope.stands_for:
            return True
        return step.state not in (DEAD, FAILED) or not child.envelope.retries
    if step.kind == NOTE and (step.is_repeatable is False or step.error_kind == "OutcomeUnknown"):
        return True
    if step.kind in (NOTE, RECEIVE) and step.state != DONE:
        return False
    return step.kind == ASK or not is_harmless(step, counts_failed=False)


def _obstacle(
    store: ResidentTasks, task: Task, attempt: Attempt, effects: list[StepSnapshot]
) -> str:
    steps = steps_of(task)
    if steps.status.fork_group is not None or any(it.is_inherited for it in steps.history(0)):
        return "it shares work through a fork"
    if steps.status.mailbox_closed_at is not None:
        return "it has closed its mailbox"
    if not effects and UNDO not in steps.open:
        return ""
    if _has_continued_as_new(steps.state):
        return "it has continued as new, and its earlier work cannot be undone"
    for step in effects:
        child = store.tasks.get(step.child or step.source)
        if step.place.startswith("=") or (child is not None and child.key):
            return f"its step {step.label} has a key, which would be the same for the next agent"
    if effects and not attempt.may_begin_again:
        verb = "has begun" if effects[0].kind == BEGIN or effects[0].state == OPEN else "has run"
        may_have_key = any(step.label in MAY_HAVE_KEYS for step in effects)
        return (
            f"its step {effects[0].label} {verb}, and may have had an effect. If the run can be "
            "undone or repeated, declare fallback=True"
            + ", and give no post a key= and no event an id="
            * may_have_key
        )
    return ""


def has_undone(task: Task) -> bool:
    """Return whether any undo step of a run is on record."""
    return any(map(is_undo, steps_of(task).by_place))


def _has_continued_as_new(state: msgspec.Raw) -> bool:
    return _counts(state)[0] != _counts(state)[1]


def _counts(state: msgspec.Raw) -> tuple[int, int]:
    """Return how many histories a run has had before, and how many of those it has given up."""
    try:
        match [] if state == NIL else _state.decode(state):
            case []:
                return 0, 0
            case [times, _, _, _, given_up, *_]:
                decode = msgspec.msgpack.decode
                return decode(times, type=int), decode(given_up, type=int)
    except (msgspec.MsgspecError, RecursionError):
        pass
    return 1, 0


def state_with_new_keys(task: Task) -> msgspec.Raw:
    """Return the state for a run that starts over, which gives its steps new idempotency keys.

    Workers derive keys and receipts from this state.
    """
    times = _counts(steps_of(task).state)[0] + 1
    return msgspec.Raw(encode([times, None, task.id, "", times]))
