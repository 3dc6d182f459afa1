"""Which entries of the blackboard count as declarations of skills that wait for workers."""

from types import SimpleNamespace

import pytest

from mesh.core.waiting_skills import PREFIX, read
from protocols.hosting import with_limit
from protocols.tasks.skill_specs import SkillSpec
from protocols.wire import encode


@pytest.mark.parametrize("is_member", [True, False])
def test_garbled_misfiled_and_forbidden_entries_are_ignored(is_member):
    good, forbidden = (SkillSpec(name, "1", b"{}", b"{}") for name in ("render", "pay"))
    values = {"render": good, "pay": forbidden, "misfiled": good, "garbled": 7}
    entries = [
        SimpleNamespace(key=PREFIX + name, value=encode(value), writer=b"w")
        for name, value in values.items()
    ]
    limit = ("render",)
    roles = () if is_member else with_limit((), limit)
    board = SimpleNamespace(scan=lambda *_, limit: entries, roles_of=lambda _: roles)
    assert read(board, lambda _: limit if is_member else None).specs == (good,)
