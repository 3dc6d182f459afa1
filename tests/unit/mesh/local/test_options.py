"""Which skill a caller means."""

import enum
import inspect
import re
import uuid
from typing import Any

import msgspec
import numpy as np
import pytest

from mesh.agent import Agent
from mesh.client import Client
from mesh.local.errors import Refused
from mesh.local.ipc.codec import encode_value
from mesh.local.ipc.value_encoding import encode_plain
from mesh.local.options import EXCLUSIVE_LIMIT, Changes, HandlerChanges, Options
from protocols.tasks import parameters

agent = Agent("a")


@agent.skill(version="3")
def search() -> None: ...


@pytest.mark.parametrize(
    ("skill", "version", "meant"),
    [
        ("search", "", ("search", "")),
        ("search@2", "", ("search", "2")),
        ("search", "2", ("search", "2")),
        ("search@2", "2", ("search", "2")),
        (search, "", ("search", "3")),
        (search, "3", ("search", "3")),
    ],
)
def test_a_version_is_pinned_by_the_name_the_function_or_the_options(
    skill: str, version: str, meant: tuple[str, str]
) -> None:
    assert Options(version=version).meant(skill) == meant


@pytest.mark.parametrize("skill", ["search@2", search])
def test_two_versions_at_once_are_refused(skill: str) -> None:
    with pytest.raises(ValueError, match="is called with version='1': give the version only once"):
        Options(version="1").meant(skill)


def test_the_keywords_and_their_documentation_match_the_fields_of_options() -> None:
    assert set(HandlerChanges.__annotations__) == set(Options.__struct_fields__)
    described = re.findall(r"(?m)^    (\w+): ", inspect.getdoc(Client.options))
    assert set(described) == set(Changes.__annotations__)


@pytest.mark.parametrize(
    ("given", "travels"),
    [(None, None), (False, None), (True, ""), ("invoices", "invoices")],
)
def test_exclusive_takes_a_key_or_true_for_the_tasks_own_key_or_false(
    given: bool | str | None, travels: str | None
) -> None:
    fields = Options().changed({"exclusive": given}).fields()
    assert fields.get("exclusive") == travels


def test_false_removes_an_exclusive_key_and_none_leaves_it() -> None:
    before = Options(exclusive="k")
    assert before.changed({"exclusive": None}).exclusive == "k"
    assert before.changed({"exclusive": False}).exclusive is None


@pytest.mark.parametrize("given", ["", "k" * (EXCLUSIVE_LIMIT + 1), "é" * 101])
def test_an_exclusive_key_is_neither_empty_nor_long(given: str) -> None:
    with pytest.raises(ValueError, match="a key of 1 to 200 bytes, or True"):
        Options().changed({"exclusive": given})


def test_a_trace_state_goes_with_its_own_traceparent_alone() -> None:
    first = Options().changed({"traceparent": "first", "tracestate": "a=1"})
    assert (first.traceparent, first.tracestate) == ("first", "a=1")
    assert first.changed({"retries": 1}).tracestate == "a=1"
    assert first.changed({"traceparent": "second", "tracestate": None}).tracestate == ""


def test_the_client_and_the_core_have_the_same_limit_on_an_exclusive_key() -> None:
    assert EXCLUSIVE_LIMIT == parameters.EXCLUSIVE_LIMIT


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("timeout", float("nan")),
        ("deadline", float("inf")),
        ("weight", 1e300),
        ("deadline", -0.1),
        ("retries", 10**20),
        ("priority", -(10**20)),
    ],
)
def test_an_option_that_cannot_be_sent_is_refused_where_it_is_given(
    name: str, value: float
) -> None:
    with pytest.raises(ValueError, match=name):
        Options().changed({name: value})


def nested(depth: int) -> Any:
    """A list in a list, and so on."""
    value: Any = 0
    for _ in range(depth):
        value = [value]
    return value


@pytest.mark.parametrize(
    ("value", "why"),
    [
        (10**30, "beyond 64 bits"),
        ({"text": "\udcff"}, "UTF-8"),
        (nested(300_000), "nested too deep"),
    ],
)
def test_a_value_that_cannot_be_encoded_is_refused_with_the_reason(value: Any, why: str) -> None:
    for encode in (encode_value, encode_plain):
        with pytest.raises(Refused, match=why) as refused:
            encode(value)
        assert refused.value.kind == "InvalidInput"


@pytest.mark.parametrize(
    "wrong",
    [
        {"key": 5}, {"retries": 1.5}, {"retries": "3"}, {"to": b"peer"}, {"traceparent": 7},
        {"strategy": 3}, {"version": 2.0}, {"timeout": b"5"}, {"weight": [1]}, {"exclusive": 5},
        {"retries": True}, {"key": True},
    ],
    ids=str,
)  # fmt: skip
def test_a_value_of_another_type_is_refused_by_name(wrong: Any) -> None:
    with pytest.raises(
        TypeError, match=f"^{next(iter(wrong))}=.*(: expected .*, not | is not a duration)"
    ):
        Options().changed(wrong)


def test_labels_are_texts() -> None:
    with pytest.raises(TypeError, match="label=5: expected str, not int"):
        Options().changed({"requires": ["gpu", 5]})  # type: ignore[list-item]


def test_a_lone_surrogate_in_an_option_is_refused_by_name() -> None:
    with pytest.raises(ValueError, match=r"^key='.ud83d' cannot be written"):
        Options().changed({"key": "\ud83d"})


def test_options_may_be_numpy_numbers_enums_and_uuids() -> None:
    class Where(enum.Enum):
        HERE = "peer-1"

    key = uuid.UUID(int=5)
    given: Any = {
        "priority": np.int64(2), "timeout": np.float32(1.5), "to": Where.HERE, "key": key,
    }  # fmt: skip
    options = Options().changed(given)
    assert (options.priority, options.timeout, options.to) == (2, 1.5, "peer-1")
    assert options.key == str(key)
    assert Options().changed({"version": 2}).version == "2"  # type: ignore[typeddict-item]
    msgspec.msgpack.encode(options)
