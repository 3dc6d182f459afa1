"""Asks every agent that has a skill for its own answer: `ctx.consult_all`.

The peer lists the agents, which in a workflow is a step. If only some of them are wanted, a task
that nobody runs collects their bids. Each chosen agent then gets a call that only it may run. These
are ordinary children, so no retry or replay pays for a finished answer again.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from mesh.agent.combining import Answer
from mesh.agent.context.consulting import Caller, consult
from mesh.agent.context.counting import answer_of
from mesh.agent.jobs import authors
from mesh.definitions.panel_labels import BIDS, DECLINED, agent_label
from mesh.local.errors import TaskFailed
from mesh.local.options import Options, SkillLike
from mesh.local.requests.board_requests import BoardAsked

Under = Callable[[Options], Caller]
"""Returns a copy of a context whose calls and steps have these options."""
Bids = Callable[[Options], Awaitable[list[str]]]
"""Submits the task that collects bids under these options, and returns its result."""


async def consult_all(
    under: Under, bids: Bids, options: Options, skill: SkillLike, inputs: Mapping[str, Any]
) -> dict[str, Answer]:
    """Returns the answer of each chosen agent. This implements `Context.consult_all`."""
    name, version = options.meant(skill)
    asked = {
        "skill": name, "version": version, "requires": list(options.requires),
        "one_per": options.one_per,
    }  # fmt: skip
    listing = under(Options(name=options.name and f"{options.name}/agents"))
    labels: dict[str, str] = await listing._asked(BoardAsked("panel", asked, dict))  # noqa: SLF001
    agents = list(labels)
    if len(chosen(agents, (), labels, options.best)) < len(agents) or options.best:
        bidding = _for_part(options, "bids", BIDS)
        ranked = await bids(replace(bidding, name=options.name and f"{options.name}/bids"))
        agents = chosen(agents, ranked, labels, options.best)

    async def ask(agent: str) -> Answer | Exception:
        own = _for_part(options, agent, agent_label(agent), labels[agent])
        try:
            return await consult(under(own), skill, inputs, agent)
        except TaskFailed as error:
            return answer_of(None, agent) if error.kind == DECLINED else error
        except msgspec.ValidationError as error:
            return error

    ctx = under(Options(name=options.name))
    said = dict(zip(agents, await ctx.gather(*map(ask, agents)), strict=True))
    answers = {agent: it for agent, it in said.items() if isinstance(it, Answer)}
    errors = {agent: it for agent, it in said.items() if isinstance(it, Exception)}
    if not answers:
        raise ctx._joined_error(list(errors.values()))  # noqa: SLF001
    for agent, error in errors.items():
        reason = str(error).partition("\n")[0]
        ctx.missing.append(f"the answer of {agent} to {name}: {reason}")
    for answer in answers.values():
        source = replace(authors.source_of(answer), missing=tuple(errors), is_of_panel=True)
        authors.remember(answer, source)
    return answers


def chosen(
    agents: Sequence[str], ranked: Sequence[str], labels: Mapping[str, str], best: int
) -> list[str]:
    """Returns the agents to ask, in the order of their names.

    Args:
        agents: All that have the skill.
        ranked: Those that have bid, the best first.
        labels: Each agent's label, or "". Only one agent with each label is chosen.
        best: How many are wanted, or 0 for all. Those without a bid only make up a panel of two.
    """
    bidders = [agent for agent in ranked if agent in labels]
    first: dict[str, str] = {}
    for agent in (*bidders, *agents):
        first.setdefault(labels[agent] or agent, agent)
    found = list(first.values())
    if best:
        found = found[: max(2, min(best, len(set(found).intersection(bidders))))]
    return sorted(found)


def _for_part(options: Options, part: str, *labels: str) -> Options:
    """Returns the options of one child, which has its own key and requires further labels."""
    requires = tuple(sorted({*options.requires, *labels} - {""}))
    key = options.key and f"{options.key}/{part}"
    return replace(options, requires=requires, key=key, name="", best=0, one_per="")
