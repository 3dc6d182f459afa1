"""Decides which agents at this peer may run the task of a voter, or one of its calls.

A restricted worker gets no voter's task if this peer's own agents have its skill in any version,
because a worker could otherwise take every vote by declaring a newer one. It gets no call that the
own agents could run. That holds while they are busy or unhealthy too.

A kept call (`dispatch/kept_calls.py`) runs only at the own agents. Anything else prefers them, and
goes to an unrestricted worker when they have no free slot.
"""

from collections.abc import Iterable, Sequence

from protocols.quotes import agent_of, is_own
from protocols.tasks.messages import Job
from protocols.tasks.worker.jobs import Hosted, busyness


def shuns_restricted(
    job: Job, skill: str, fitting: Sequence[Hosted], all_: Iterable[Hosted]
) -> bool:
    """Return whether a voter's job must be kept from restricted workers.

    It must if this peer's own agents could run it or, for the voter's own task, if they have its
    skill in any version.
    """
    groups = fitting if job.parent else [it for it in all_ if it.spec.name == skill and it.slots]
    return any(is_own(each.group) for each in groups)


def group_for(
    job: Job, fitting: Sequence[Hosted], won: Hosted | None, shuns: bool
) -> Hosted | None:
    """Return the group of slots that is to run a voter's job, or None if no group may.

    `won` is the group whose bid has won the job, and `shuns` rules out restricted workers.
    """
    allowed = [
        each
        for each in fitting
        if is_own(each.group) or not (job.is_kept or (shuns and each.is_restricted))
    ]
    if won in allowed:
        return won
    if won is not None:  # An agent that quotes runs only what it has won.
        allowed = [each for each in allowed if not agent_of(each.group)]
    free = [it for it in allowed if is_own(it.group) and not it.is_sick and it.queued < it.slots]
    return min(free or allowed, key=busyness, default=None)
