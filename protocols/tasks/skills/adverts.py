"""Turns what a peer and its remote workers host into the adverts that gossip spreads."""

from protocols.signals import SkillAdvert
from protocols.tasks.commands import HostSkills
from protocols.tasks.skill_specs import SlotGroup


def advertised(command: HostSkills) -> tuple[SkillAdvert, ...]:
    """Return the adverts of a peer's skills. They do not depend on the number of its workers."""
    by_skill: dict[tuple[str, str], list[SlotGroup]] = {}
    for group in command.groups:
        by_skill.setdefault((group.skill, group.version), []).append(group)
    adverts = []
    for spec, own_slots in command.skills:
        key = (spec.name, spec.version)
        groups, is_sick = by_skill.get(key, []), key in command.sick
        labels = {group.labels for group in groups}
        if groups:
            labels |= {command.labels} if own_slots else set()
            is_sick = (is_sick or not own_slots) and not any(group.slots for group in groups)
        adverts.append(SkillAdvert(*key, spec.digest(), is_sick, tuple(sorted(labels))))
    return tuple(adverts)
