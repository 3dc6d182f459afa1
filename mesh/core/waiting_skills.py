"""Keeps the skills that wait for workers on the blackboard, one entry for each name.

A peer's journal has the specs that this peer has seen hosted. The blackboard also reaches the peers
that join while a fleet is scaled to zero, and lets an operator forget a skill everywhere.
"""

from collections.abc import Callable

import msgspec

from mesh.core.offers import BEFORE_ALL_TIME, REQUEST
from protocols.blackboard.blackboard import Blackboard
from protocols.blackboard.commands import Edit, WriteBoard
from protocols.blackboard.events import EntriesChanged
from protocols.blackboard.keys import REGISTER
from protocols.hosting import HostingLimit, limit_in
from protocols.tasks.commands import WaitingSkillsSeen
from protocols.tasks.events import WaitingDeclared
from protocols.tasks.skill_specs import SkillSpec, forbidden_part
from protocols.wire import encode

PREFIX = "mesh/skills/"
WAITING_SKILLS_LIMIT = 1024
"""The most skills that can wait for workers. If there are more, the last ones by name are
ignored."""


def declaration_written(event: WaitingDeclared) -> WriteBoard:
    """Return the write that remembers a skill, or forgets it."""
    key = PREFIX + event.skill
    if event.spec is None:
        return WriteBoard(REQUEST, (Edit(key, "delete"),))
    return WriteBoard(REQUEST, (Edit(key, "put", encode(event.spec), type=REGISTER),))


def may_have_changed(event: EntriesChanged) -> bool:
    """Return whether a change of the blackboard may have affected the waiting skills."""
    return event.is_partial or any(key.startswith(PREFIX) for key in event.keys)


def read(board: Blackboard, limit_of: Callable[[bytes], HostingLimit | None]) -> WaitingSkillsSeen:
    """Return the declarations, except those that their writers' hosting limits do not allow."""
    specs = []
    for entry in board.scan(PREFIX, BEFORE_ALL_TIME, limit=WAITING_SKILLS_LIMIT):
        try:
            spec = msgspec.msgpack.decode(entry.value, type=SkillSpec)
        except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
            continue
        limit = limit_of(entry.writer)
        if limit is None:
            limit = limit_in(board.roles_of(entry.writer))
        if entry.key == PREFIX + spec.name and not forbidden_part(limit, spec):
            specs.append(spec)
    return WaitingSkillsSeen(tuple(specs))
