"""The filter that searches and reactions share."""

import json

import pytest

from mesh import where
from mesh.where import InvalidWhere, matches, parse, plain

VALUE = {
    "team": "a", "year": 2024, "open": True, "owner": None, "tags": ["x", 1],
    "author": {"name": "Ann"}, "example.com": {"$ref": 1},
}  # fmt: skip


@pytest.mark.parametrize(
    ("holds", "fails"),
    [
        ({"team": "a", "year": 2024.0}, {"team": "a", "year": "2024"}),
        ({"open": True}, {"open": 1}),
        ({"owner": None}, {"absent": None}),
        ({"year": {"$gte": 2024, "$lt": 2025}}, {"year": {"$gt": 2024}}),
        ({"team": {"$lte": "a"}}, {"team": {"$gt": 0}}),
        ({}, {"open": {"$gt": 0}}),
        ({"team": {"$in": {"a", 3, None}}}, {"team": {"$in": []}}),
        ({"absent": {"$ne": 1, "$nin": [None]}}, {"team": {"$nin": ["a"]}}),
        ({"tags": {"$contains": 1}}, {"tags": {"$contains": True}}),
        ({"tags": {"$ne": "x"}}, {"team": {"$contains": "a"}}),
        ({"owner": {"$exists": True}}, {"author": {"$exists": False}}),
        ({"author.name": "Ann"}, {"team.name": "a"}),
        ({"author": {"name": {"$eq": "Ann"}}}, {"author": {"name": "Bo"}}),
        ({where.field_name("example.com", "$ref"): 1}, {"example.com": {"$exists": True}}),
        ({"$ne": 3}, {"$gt": 3}),
    ],
)
def test_a_filter_selects_by_fields_and_survives_json(holds, fails):
    for written, expected in ((holds, True), (fails, False)):
        parsed = parse(written)
        assert matches(parsed, VALUE) is expected
        assert parse(json.loads(json.dumps(plain(parsed)))) == parsed


def test_equal_filters_are_written_in_the_same_way():
    one, other = {"b": {"c": 1}, "a": {"$in": [2, 1]}}, {"a": {"$in": (1, 2)}, "b.c": {"$eq": 1}}
    assert json.dumps(plain(parse(one))) == json.dumps(plain(parse(other)))


@pytest.mark.parametrize(
    ("written", "advice"),
    [
        ("team = 'a'", "must be a dict"),
        ({1: 2}, "named by text"),
        ({"a..b": 2}, "names no field"),
        ({"a": [1, 2]}, "one of several"),
        ({"a": {}}, "this dict"),
        ({"a": float("nan")}, "finite"),
        ({"a": 2**63}, "64 bits"),
        ({"a": "\ud800"}, "Unicode"),
        ({"a": {"$like": "x"}}, "no operator"),
        ({"a": {"$gt": None}}, "number or text"),
        ({"a": {"$exists": 1}}, "true or false"),
        ({"a": {"$in": "xy"}}, "needs a list"),
        ({"a.b": 1, "a": {"b": 2}}, "twice"),
        ({"a": {"$in": [0] * (where.MEMBERS_LIMIT + 1)}}, "needs a list"),
        ({"a" + ".a" * where.DEPTH_LIMIT: 1}, "levels deep"),
        ({str(n): n for n in range(where.CONDITIONS_LIMIT + 1)}, "conditions"),
        ({"a": "x" * where.BYTES_LIMIT}, "bytes"),
    ],
)
def test_a_bad_filter_is_refused_with_advice(written, advice):
    with pytest.raises(InvalidWhere, match=advice):
        parse(written)
