"""Turns what a peer and its remote workers host into the adverts that gossip spreads."""

from msgspec.structs import replace

from mesh.definitions.limits import QUOTE_INPUTS_LIMIT
from protocols.quotes import agent_of, is_own, labels_of
from protocols.signals import AgentAdvert, Labels, QuoteTerms, SkillAdvert
from protocols.tasks.commands import HostSkills
from protocols.tasks.skill_specs import SlotGroup, has_scoped_limits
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


def _agents(command: HostSkills) -> dict[tuple[str, str], tuple[AgentAdvert, ...]]:
    """Return the distinct agents of each skill. One is sick only if all its workers are."""
    every = [(it.skill, it.version, it.name, it.group, it.is_sick) for it in command.agents]
    every += [
        (it.skill, it.version, agent_of(it.labels), it.labels, not it.slots)
        for it in command.groups
    ]
    found: dict[tuple[str, str], dict[tuple[str, Labels, bool], bool]] = {}
    for skill, version, name, group, is_sick in every:
        if name:
            agent = (fitted(name), labels_of(group, command.labels), bool(agent_of(group)))
            agents = found.setdefault((skill, version), {})
            agents[agent] = is_sick and agents.get(agent, True)
    return {
        key: tuple(sorted([AgentAdvert(*agent, is_sick) for agent, is_sick in agents.items()]))
        for key, agents in found.items()
    }


def _merged(every: list[QuoteTerms]) -> QuoteTerms | None:
    """Return terms that satisfy all of a peer's quote handlers for one skill."""
    if not every:
        return None
    names = tuple(sorted({name for terms in every for name in terms.inputs or ()}))
    takes_all = len(names) > QUOTE_INPUTS_LIMIT or any(terms.inputs is None for terms in every)
    return QuoteTerms(None if takes_all else names, max(terms.timeout_ms for terms in every))


def without_quoting_agents(command: HostSkills) -> HostSkills:
    """Return what a peer hosts before quotes are allowed: agents that quote have no slots."""
    groups = [replace(each, slots=0, quote=None) if each.quote else each for each in command.groups]
    return replace(command, groups=tuple(groups))


def without_limited_skills(command: HostSkills) -> HostSkills:
    """Return what a peer hosts while older leaders would ignore `concurrency` and `per`."""
    limited = [(spec.name, spec.version) for spec, _ in command.skills if has_scoped_limits(spec)]
    groups = [
        replace(each, slots=0) if (each.skill, each.version) in limited else each
        for each in command.groups
    ]
    sick = tuple(dict.fromkeys([*command.sick, *limited]))
    return replace(command, sick=sick, groups=tuple(groups))
