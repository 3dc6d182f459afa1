"""Ties a workflow to the agent that recorded its steps, because other agents' code may differ.

Agents without a quote handler count as one agent. When none of them is left and no host is away,
their runs go to the best bid, because the agent may have gained a handler. Likewise, they take over
the runs of a quoting agent that has gone, unless they were its rivals in the last lot.
"""

from protocols.quotes import QUOTED, bidder_id, is_same_agent
from protocols.tasks.awards import ScoredBid, decoded_award
from protocols.tasks.state.task import REFUSED, Attempt, Task

UNNAMED = bidder_id(None)
"""Stands for all agents without a quote handler, which a leader cannot tell apart."""


def recorder_of(task: Task) -> str:
    """Return the `bidder_id` of the agent that recorded a workflow's steps, or "" without steps.

    Every agent without a quote handler gives `UNNAMED`.
    """
    if (last := _last_attempt(task)) is None:
        return ""
    is_named = last.lot.startswith(QUOTED) and not is_same_agent(last.lot, UNNAMED)
    return last.lot if is_named else UNNAMED


def is_bound(task: Task) -> bool:
    """Return whether a workflow may only resume at the quoting agent that recorded its steps."""
    return recorder_of(task) not in ("", UNNAMED)


def awaited_agent(task: Task) -> str:
    """Return the `waits_for` text of a workflow that is tied to an absent agent."""
    bids = _last_bids(task)
    name = f"the agent {bids[0].agent}" if bids else "its agent"
    return f"{name}, which has recorded its steps and is away or unhealthy"


def had_unnamed_rival(task: Task) -> bool:
    """Return whether an agent without a quote handler answered the last attempt's auction."""
    return any(not (it.agent or it.outcome.startswith("no answer")) for it in _last_bids(task))


def _last_bids(task: Task) -> tuple[ScoredBid, ...]:
    last = _last_attempt(task)
    award = None if last is None else decoded_award(last.award)
    return () if award is None else award.bids


def _last_attempt(task: Task) -> Attempt | None:
    if not (task.envelope.is_workflow and task.steps):
        return None
    return next((each for each in reversed(task.history) if each.status != REFUSED), None)
