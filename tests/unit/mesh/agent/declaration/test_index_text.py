"""A skill's request for a text index reaches its leaders."""

import pytest

from tests.unit.mesh.agent.declaration.skill_schemas import known, schema_of


def test_a_leader_reads_that_a_skill_asks_for_an_index():
    assert known(schema_of(index_text=True)).wants_index
    assert not known(b'{"x-mesh": {"index_text": 1}}').wants_index


def test_a_skill_without_an_index_has_the_schema_that_it_always_had():
    assert schema_of(index_text=False) == schema_of()


@pytest.mark.parametrize("given", ["yes", ["input"], None])
def test_an_invalid_value_is_refused_with_the_name_of_its_skill(given):
    with pytest.raises(TypeError, match="skill flow: index_text"):
        schema_of(index_text=given)
