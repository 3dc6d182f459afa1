"""Keeps apart what each agent has spent on a task and has written for it.

A task's account belongs to all agents that have quoted for it or attempted it. No limit depends on
these parts, which only views read. See docs/design/architecture.md.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from protocols.tasks.bounds import (
    CALLS,
    NOTHING,
    Account,
    Amounts,
    Contribution,
    Written,
    minus,
    plus,
)

AGENTS_LIMIT = 128
"""How many agents an account lists. Further ones count as `UNKNOWN`."""
UNKNOWN = ""

Contributions = tuple[Contribution, ...]


def cost_in(spent: Amounts) -> Amounts:
    """Return the amounts with only their tokens and dollars, and 0 in the other units.

    The other units are counted only under a budget.
    """
    return spent[:CALLS] + NOTHING[CALLS:]


def with_spent(parts: Contributions, agent: str, spent: Amounts) -> Contributions:
    """Return the agents' contributions with `spent` added to those of `agent`."""
    own = _of(parts, agent)
    return _with(parts, replace(own, spent=plus(own.spent, cost_in(spent))))


def with_renamed(parts: Contributions, before: str, agent: str, spent: Amounts) -> Contributions:
    """Return the contributions with `spent` moved from the agent `before` to `agent`.

    An attempt's outcome can name another agent than the one that it was first counted for.
    """
    other = _of(parts, before)
    parts = _with(parts, replace(other, spent=minus(other.spent, spent)))
    return with_spent(parts, agent, spent)


def with_quotes(
    parts: Contributions, charged: Amounts, reported: Iterable[tuple[str, Amounts]]
) -> Contributions:
    """Return each agent's spending on a task, with the cost of its quotes added.

    `charged` is divided by what each bidder has reported. The rest is the reservation of a bidder
    that was not heard of again, and goes to no named agent.
    """
    totals, left = dict[str, Amounts](), cost_in(charged)
    for agent, spent in reported:
        totals[agent] = plus(totals.get(agent, NOTHING), spent)
    for agent, spent in totals.items():
        own = _of(parts, agent)
        more = tuple(map(min, left, minus(spent, own.quoted)))
        parts = _with(parts, replace(own, quoted=plus(own.quoted, more)))
        left = minus(left, more)
    return with_spent(parts, UNKNOWN, left)


def with_written(account: Account, written: Written, agent: str, more: Written) -> Contributions:
    """Return each agent's share of a task's writes, after the list has become `written`.

    `more` has the new writes, which are credited to `agent`.
    """
    parts = account.by_agent
    if written[: len(account.written)] != account.written:
        parts = tuple(
            replace(each, written=_bits(written, each.written_among(account.written)))
            for each in parts
        )
    own = _of(parts, agent)
    return _with(parts, replace(own, written=own.written | _bits(written, more)))


def _bits(written: Written, own: Written) -> int:
    return sum(1 << at for at, each in enumerate(written) if each in own)


def _of(parts: Contributions, agent: str) -> Contribution:
    for each in parts:
        if each.agent == agent:
            return each
    is_full = agent != UNKNOWN and len(parts) >= AGENTS_LIMIT
    return _of(parts, UNKNOWN) if is_full else Contribution(agent)


def _with(parts: Contributions, own: Contribution) -> Contributions:
    others = tuple([each for each in parts if each.agent != own.agent])
    return others if own == Contribution(own.agent) else (*others, own)
