"""The names of events that can be asked for are those that there are."""

import re

import pytest

from mesh.runtime.event_kinds import GROUPS, KINDS, MODULES, PUBLIC, check_kind
from protocols.errors import Refused
from tests.support.tree import modules


def test_the_source_has_every_public_event_and_the_keys_of_those_that_are_structs() -> None:
    sources = dict(modules("mesh"))
    del sources["mesh/runtime/event_kinds.py"]
    added = re.findall(r'"(\w+)"', sources["mesh/runtime/event_log.py"])
    fields = {
        each.__struct_config__.tag: each.__struct_fields__
        for module in MODULES
        for each in vars(module).values()
        if hasattr(each, "__struct_fields__")
    }
    for name, event in PUBLIC.items():
        if name in fields:
            assert set(event.keys.split()) <= {*fields[name], *added}, name
        else:
            assert any(f'"{name}"' in text for text in sources.values()), name


def test_every_event_of_the_reference_may_be_asked_for() -> None:
    for each in (*PUBLIC, *KINDS, *GROUPS):
        check_kind(each)


@pytest.mark.parametrize(
    ("kind", "told"),
    [
        ("nonsense", "the groups are: access, agent, auction"),
        ("tasks.acepted", "the events in the group tasks are: tasks.accepted"),
        ("", "the groups are"),
        ("tasks.", "the events in the group tasks are"),
    ],
)
def test_a_name_that_nothing_has_is_refused_with_those_that_there_are(kind: str, told: str) -> None:
    with pytest.raises(Refused, match=told):
        check_kind(kind)
