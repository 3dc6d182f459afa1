"""Tells whether a new reaction or subscription takes the place of one that its agent has dropped.

Such a newcomer would handle everything again, so it waits until its author says what is meant. An
old one that nobody declares may only belong to another agent that is down, so each stored one
remembers its agents. And the old one is still declared while workers overlap in a reload, so the
newcomer's own declaration lists what its agent has beside it.
"""

from collections.abc import Collection

from protocols.tasks.skill_specs import KnownSkill
from protocols.tasks.skills.declarations import SourceName, sources_of

OWNERS_LIMIT = 16
"""With more agents than this, none is stored, so that any agent may count as an owner."""


class Renames:
    """Tracks which agents declare each reaction and subscription, to detect undeclared renames."""

    def __init__(self) -> None:
        self._declaring: dict[SourceName, set[str]] = {}
        self._unstated: dict[SourceName, list[tuple[str, tuple[str, ...]]]] = {}
        """The agents that do not say where it starts, each with what it has beside it."""

    def read(self, known: KnownSkill) -> None:
        """Record the reactions and subscriptions that one spec of a skill declares."""
        for name, _ in sources_of(known):
            self._declaring.setdefault(name, set()).add(known.agent)
        for topic, own, others in known.siblings:
            self._unstated.setdefault((topic, own) if topic else own, []).append(
                (known.agent, others)
            )

    def states_start(self, name: SourceName) -> bool:
        """Return whether every agent of a reaction or subscription says where it starts.

        An agent says so if it states whether the existing entries or events are handled or skipped.
        """
        return name not in self._unstated

    def replaces(
        self, new: SourceName, old: SourceName, old_names: Collection[str], stored: Collection[str]
    ) -> bool:
        """Return whether `new` must wait, because one of its agents has dropped `old`.

        If nothing is known of the agents of `old`, that may be any.
        """
        owners = {*stored, *self._declaring.get(old, ())}
        return any(
            (agent in owners or not owners) and set(others).isdisjoint(old_names)
            for agent, others in self._unstated.get(new, ())
        )

    def owners(self, name: SourceName, stored: Collection[str]) -> tuple[str, ...]:
        """Return the agents that have ever declared a reaction or subscription, for storing.

        The result is empty if they are too many.
        """
        owners = {*stored, *self._declaring.get(name, ())} - {""}
        return tuple(sorted(owners)) if len(owners) <= OWNERS_LIMIT else ()
