"""What a peer makes of the reactions in a schema, which any worker may have written."""

import json

import pytest

from mesh.core.schemas import compile_schema
from protocols.tasks.skill_specs import KnownSkill, SkillSpec, forbidden_part


def spec(**terms):
    schema = {"x-mesh": {"reactions": [{"name": "triage", "prefix": "jobs/", **terms}]}}
    return SkillSpec("shop_work", "1", json.dumps(schema).encode(), b"{}")


@pytest.mark.parametrize(
    "terms",
    [
        {"prefix": ""},
        {"prefix": "mesh/offers/"},
        {"prefix": "jobs/\ud800"},
        {"name": "a\0b"},
        {"above": float("nan")},
        {"where": {"n": 10**30}},
        {"where": {"n": {"$like": 1}}},
    ],
)
def test_invalid_terms_make_the_skill_unusable(terms):
    with pytest.raises(ValueError, match="x-mesh: reactions"):
        KnownSkill(spec(**terms), lambda _: compile_schema(b"{}"))


def test_a_limited_host_cannot_take_over_a_reaction_of_another_name():
    assert forbidden_part(("shop_*",), spec()) == "the reaction triage"
    assert not forbidden_part(("shop_*",), spec(name="shop_triage"))
