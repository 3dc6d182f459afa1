"""What the services of a peer ask about the reactions that this peer knows of."""

from protocols.board_view import KeyVersion
from protocols.reactions.reactions import Reactions
from protocols.reactions.requests import LookAtEntry
from protocols.tasks.bounds import ReactionTerms
from protocols.tasks.commands import HostSkills
from protocols.tasks.skills.catalogue import Catalogue


class KnownReactions:
    """Reads the reactions that skills declare, and those that the partitions led here store."""

    def __init__(self, catalogue: Catalogue, reactions: Reactions) -> None:
        self._catalogue = catalogue
        self._reactions = reactions

    def joins(self) -> set[str]:
        """Return the names of the known reactions that are joins."""
        return {terms.name for terms in self.terms() if terms.parts}

    def terms(self) -> list[ReactionTerms]:
        """Return the terms of all known reactions, also those whose hosts are away.

        A reaction may be listed more than once.
        """
        catalogue, stored = self._catalogue, self._reactions.shares
        known = [terms for _, terms in catalogue.reactions.values()]
        known += [next(iter(each.values())).terms for each in stored.values() if each]
        for skill in () if stored else catalogue.subscribers:  # It leads no partition.
            if last := catalogue.remembered(skill, catalogue.last_version(skill) or ""):
                known += last.reactions
        return known

    def has_several(self, key: str) -> bool:
        """Return whether a blackboard key is under the prefixes of more than one reaction."""
        return len({it.name for it in self.terms() if key.startswith(it.prefix)}) > 1

    def observers_of(self, request: LookAtEntry, version: KeyVersion) -> tuple[int, ...] | None:
        """Return the partitions whose reactions must see an entry's version before a write-back.

        Return None if only a leader can tell.
        """
        reactions = self._reactions
        if not reactions.shares or reactions.is_declaring:
            return None
        found = reactions.observers(request.key, version, request.writer, request.is_delete)
        return tuple(sorted(set(found.values())))

    def excess_with(self, command: HostSkills) -> str:
        """Return why the mesh has no room for the reactions of some skills, or ""."""
        return self._reactions.excess_with(command)
