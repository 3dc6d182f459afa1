"""Gathers the inputs for ranking bids from the catalogue, for quotes and standing prices alike."""

from protocols.tasks.bounds import BidLimits, Worth
from protocols.tasks.causes import owner_in
from protocols.tasks.placement.ranking import Terms
from protocols.tasks.placement.scheduler import Pool
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.state.task import Task
from protocols.wire import NAME_LIMIT, fitted

NAMELESS = "@"
"""Agents that cannot be told apart share a record under this mark and their peer's name."""


def terms_of(
    catalogue: Catalogue, pool: Pool, limits: BidLimits | None, worth: Worth | None
) -> Terms:
    """Return the terms by which a task's bids are ranked. The caller's override the skill's.

    Where hosts declare the skill differently, the highest value that any of them states counts.
    """
    specs = [each.known for each in catalogue.variants(pool.skill, pool.version)]
    if not specs and (known := pool.known or catalogue.remembered(pool.skill, pool.version)):
        specs = [known]
    stated = [each.worth for each in specs]
    seconds = [each.second for each in stated if each.second is not None]
    errors = [each.error for each in stated if each.error is not None]
    usual = Worth(max(seconds, default=None), max(errors, default=None))
    worth = usual if worth is None else worth.over(usual)
    is_workflow = any(each.is_workflow for each in specs)
    retries_errors = any(each.retries_errors for each in specs)
    return Terms(
        pool.skill, pool.version, limits, worth, is_workflow=is_workflow,
        retries_errors=retries_errors,
    )  # fmt: skip


def caller_of(task: Task) -> str:
    """Return the principal that has chosen a task's input. For a reaction, that is its owner."""
    return owner_in(task.envelope.cause) or task.envelope.principal


def agent_behind(catalogue: Catalogue, pool: Pool, peer: bytes, title: str) -> str:
    """Return the agent name whose track record applies to a seller without a quote handler.

    A seller's title is its agent's name, which for a remote worker is followed by that worker's.
    """
    skill = (pool.skill, pool.version)
    if only := catalogue.agent_for(peer, skill):
        return only
    names = [each.name for each in catalogue.agents_at(peer, skill) if not each.quotes]
    named = [name for name in names if f"{title} on ".startswith(f"{name} on "[:NAME_LIMIT])]
    return max(named, key=len, default=fitted(NAMELESS + catalogue.name_of(peer)))
