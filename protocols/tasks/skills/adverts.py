"""Turns what a peer and its remote workers host into the adverts that gossip spreads."""

from msgspec.structs import replace

from mesh.definitions.limits import QUOTE_INPUTS_LIMIT
from mesh.definitions.panel_labels import admits_agent, host_labels
from protocols.quotes import agent_of, is_own, labels_of
from protocols.signals import AgentAdvert, Group, Labels, QuoteTerms, SkillAdvert
from protocols.tasks.commands import HostSkills
from protocols.tasks.skill_specs import PlainAgent, SlotGroup
from protocols.wire import fitted


def advertised(command: HostSkills) -> tuple[SkillAdvert, ...]:
    """Return the adverts of a peer's skills. They do not depend on the number of its workers."""
    by_skill: dict[tuple[str, str], list[SlotGroup]] = {}
    for group in command.groups:
        by_skill.setdefault((group.skill, group.version), []).append(group)
    adverts, agents, sick = [], _agents(command), frozenset(command.sick)
    left = frozenset(command.left_to_others)
    for spec, own_slots in command.skills:
        key = (spec.name, spec.version)
        groups, is_sick = by_skill.get(key, []), key in sick
        labels = {labels_of(group.labels, command.labels) for group in groups}
        if groups:
            labels |= {command.labels} if own_slots else set()
            is_sick = (is_sick or not own_slots) and not any(group.slots for group in groups)
        is_sick = is_sick or key in left
        quote = _merged([group.quote for group in groups if group.quote is not None])
        if quote is not None and not all(is_own(group.labels) for group in groups):
            quote = replace(quote, has_workers=True)
        label_sets, named = tuple(sorted(labels)), agents.get(key, ())
        adverts.append(SkillAdvert(*key, spec.digest(), is_sick, label_sets, quote, named))
    return tuple(adverts)


def agents_in(command: HostSkills) -> list[PlainAgent]:
    """Return all named agents of a peer, including the quoting ones, which are slot groups."""
    quoting = [
        PlainAgent(
            it.skill, it.version, agent_of(it.labels), it.labels, not (it.slots or it.until_ms),
            it.slots, (), it.declared, it.lacks, it.state, it.until_ms,
        )
        for it in command.groups
    ]  # fmt: skip
    return [agent for agent in (*command.agents, *quoting) if agent.name]


def _agents(command: HostSkills) -> dict[tuple[str, str], tuple[AgentAdvert, ...]]:
    """Return the distinct agents of each skill, each in the best state of any of its groups."""
    found: dict[tuple[str, str], dict[tuple[str, Labels, bool], AgentAdvert]] = {}
    for it in agents_in(command):
        labels = tuple(
            [each for each in labels_of(it.group, command.labels) if each not in it.lacks]
        )
        name = (fitted(it.name), labels, bool(agent_of(it.group)))
        agents = found.setdefault((it.skill, it.version), {})
        advert = AgentAdvert(*name, it.is_sick, it.state, it.until_ms)
        agents[name] = min(advert, agents.get(name, advert))
    return {key: tuple(sorted(agents.values())) for key, agents in found.items()}


def eligible(agents: tuple[AgentAdvert, ...], requires: Labels) -> tuple[AgentAdvert, ...]:
    """Return a host's agents that have all the required labels, or all of them if none has.

    In that case only the host as a whole has the labels, so any of its agents may serve. A label
    that names an agent leaves only that one.
    """
    if not requires:
        return agents
    wanted, agents = (
        host_labels(requires),
        tuple([it for it in agents if admits_agent(requires, it.name)]),
    )
    return tuple([it for it in agents if wanted.issubset(it.labels)]) or agents


def with_lacking_labels(command: HostSkills) -> HostSkills:
    """Return the command with each own agent's `lacks`: the labels that only its rivals declare."""
    declared: dict[tuple[str, str], set[str]] = {}
    for agent in agents_in(command):
        declared.setdefault((agent.skill, agent.version), set()).update(agent.declared)

    def lacks(it: PlainAgent | SlotGroup, group: Group) -> Labels:
        all_ = declared.get((it.skill, it.version), ()) if is_own(group) else ()
        return tuple(sorted([label for label in all_ if label not in it.declared]))

    agents = tuple([replace(it, lacks=lacks(it, it.group)) for it in command.agents])
    groups = tuple([replace(it, lacks=lacks(it, it.labels)) for it in command.groups])
    return replace(command, agents=agents, groups=groups) if any(declared.values()) else command


def _merged(every: list[QuoteTerms]) -> QuoteTerms | None:
    """Return terms that satisfy all of a peer's quote handlers for one skill."""
    if not every:
        return None
    names = tuple(sorted({name for terms in every for name in terms.inputs or ()}))
    takes_all = len(names) > QUOTE_INPUTS_LIMIT or any(terms.inputs is None for terms in every)
    return QuoteTerms(None if takes_all else names, max(terms.timeout_ms for terms in every))
