"""Lets a workflow wait for a provider whose passing error has escaped its handler.

The failed request is removed from the history as in a redrive, but the run never ends. It is
suspended until its next try, so it keeps its children, its keys and its deadline, and no undo step
runs. See docs/design/workflows.md#a-run-waits-for-its-provider-while-suspended.

A read from a stale blackboard is removed in the same way, but the run is then retried as usual.

If nothing but a provider's passing error has escaped the handler, the report also has an `Outage`,
and the worker does not withdraw the steps that this error cancelled. The leader applies a redrive's
plan to the open run, ends the attempt as `away`, and sets a retry timer. The run's status stores
the tries and the time so far.

The last line of the step's error message says that it was an outage. So an attempt that only
replays the failure waits too. The leader adds up the pauses and the failed attempts' durations,
instead of comparing dates. A failover or a wrong clock therefore does not shorten the wait.

Waiting has these costs and limits:

- A request that waits where it is keeps its run in memory. A crash, or a drain that runs out of
  time, begins its unit again.
- After a wait, replays are checked like those of a redriven run.
- A reaction's entry may be withdrawn during the wait. The leader compares the two again only if the
  run has had no effect, because it would otherwise abandon work that is half done.
- A run does not wait where a redrive would be refused, as when its handler has reacted to the error
  with a side effect.
"""

from contextlib import suppress

from msgspec.structs import replace

from mesh.definitions.limits import STALE_MARK
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.lifecycle.redrive_plan import Objection
from protocols.tasks.lifecycle.retry_policy import RetryPolicy
from protocols.tasks.messages import DONE, NOTE, SLEEP, SPENT, Outage, Outcome
from protocols.tasks.operations.redrive import Redrives
from protocols.tasks.records import OutageWait
from protocols.tasks.state.task import Attempt, Task, steps_of

QUIET_NS = 600 * SECOND_NS
"""Another request that fails this long after the last pause begins a new outage."""


class ProviderOutages:
    """Decides whether one leader's workflows wait for their providers, and for how long."""

    def __init__(
        self, context: LeaderContext, outcomes: Outcomes, redrives: Redrives, retries: RetryPolicy
    ) -> None:
        self._outcomes = outcomes
        self._redrives = redrives
        self._retries = retries

    def rewind(self, task: Task, attempt: Attempt, outcome: Outcome, now: Now) -> bool:
        """Remove the steps from a history that have failed an attempt for a passing reason.

        Return whether the outcome needs no more handling.
        """
        if self._take(task, attempt, outcome, now):
            return True
        self._drop_stale_reads(task, now)
        return False

    def _take(self, task: Task, attempt: Attempt, outcome: Outcome, now: Now) -> bool:
        """Suspend a workflow during its provider's outage, or fail it if it has waited enough.

        Return False, for the outcome to be handled as an ordinary failure, if it reports no outage,
        the run may not wait at all, or the failed steps cannot safely be repeated.
        """
        outage = None if outcome.workflow is None else outcome.workflow.outage
        if outage is None or outcome.status == "rejected":
            return False
        so_far = _wait_so_far(task, attempt, outage)
        failed = steps_of(task).by_place.get(outage.place)
        tries, waited_ns = so_far.tries, so_far.waited_ns + outcome.elapsed_us * 1000
        if tries and failed is not None and failed.ended_wall_ns < attempt.started_wall:
            # It had failed beside the request for which the run has just waited.
            pause: int | None = 0
        else:
            tries += 1
            pause = self._retries.outage_pause_ns(task, outage, tries, waited_ns)
        provider = f"the provider {outage.provider}"
        if pause is None:
            if so_far.tries:
                waited = f"{provider} was still unavailable after {waited_ns // SECOND_NS} s"
                message = f"{waited}: {outcome.error_message}"
                self._outcomes.failed(task, SPENT, outcome.error_kind, message, now)
            return so_far.tries > 0
        try:
            plan = self._redrives.plan_rewind(task, now)
        except Objection as objection:
            self._outcomes.warn(task, (f"it could not wait for {provider}: {objection}",), now)
            return False
        wait = OutageWait(outage.place, tries, waited_ns + pause, now.wall_ns + pause)
        self._outcomes.update(task, now, outage=wait, seen=0, failed_attempt=0, causes=())
        self._redrives.rewind(task, plan, now)
        error = outcome.error_message.partition("\n")[0][:200]
        reason = f"{provider}, which is unavailable ({error})"
        self._outcomes.put_off(task, reason, max(pause, MILLISECOND_NS), now)
        return True

    def _drop_stale_reads(self, task: Task, now: Now) -> None:
        """Drop stale blackboard reads from a history if they alone caused the handler's error.

        The retry then reads the blackboard again.
        """
        steps = steps_of(task)
        causes = [steps.by_place[each] for each in steps.status.causes if each in steps.by_place]
        if not any(STALE_MARK in step.place for step in causes):
            return
        if all(step.state == DONE and step.kind in (NOTE, SLEEP) for step in causes):
            with suppress(Objection):
                plan = self._redrives.plan_rewind(task, now)
                wait = replace(steps.status.outage or OutageWait(), due_wall_ns=now.wall_ns)
                self._outcomes.update(task, now, outage=wait, seen=0, causes=())
                self._redrives.rewind(task, plan, now)


def _wait_so_far(task: Task, attempt: Attempt, outage: Outage) -> OutageWait:
    """Return how long a run has waited in this outage. An earlier one does not count."""
    steps = steps_of(task)
    last = steps.status.outage or OutageWait()
    repeated = steps.by_place.get(last.place)
    is_answered = repeated is not None and repeated.state == DONE
    is_same_request = bool(outage.place) and outage.place == last.place
    is_long_ago = attempt.started_wall > last.due_wall_ns + QUIET_NS and not is_same_request
    return OutageWait() if is_answered or is_long_ago else last
