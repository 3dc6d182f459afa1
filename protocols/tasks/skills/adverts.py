"""Turns what a peer and its remote workers host into the adverts that gossip spreads."""

from msgspec.structs import replace

from mesh.limits import QUOTE_INPUTS_LIMIT
from protocols.quotes import is_own, labels_of
from protocols.signals import QuoteTerms, SkillAdvert
from protocols.tasks.commands import HostSkills
from protocols.tasks.skill_specs import SlotGroup, has_scoped_limits


def advertised(command: HostSkills) -> tuple[SkillAdvert, ...]:
    """Return the adverts of a peer's skills. They do not depend on the number of its workers."""
    by_skill: dict[tuple[str, str], list[SlotGroup]] = {}
    for group in command.groups:
        by_skill.setdefault((group.skill, group.version), []).append(group)
    adverts = []
    for spec, own_slots in command.skills:
        key = (spec.name, spec.version)
        groups, is_sick = by_skill.get(key, []), key in command.sick
        labels = {labels_of(group.labels, command.labels) for group in groups}
        if groups:
            labels |= {command.labels} if own_slots else set()
            is_sick = (is_sick or not own_slots) and not any(group.slots for group in groups)
        quote = _merged([group.quote for group in groups if group.quote is not None])
        if quote is not None and not all(is_own(group.labels) for group in groups):
            quote = replace(quote, has_workers=True)
        adverts.append(SkillAdvert(*key, spec.digest(), is_sick, tuple(sorted(labels)), quote))
    return tuple(adverts)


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
