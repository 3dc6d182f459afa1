"""The edits between two snapshots turn an equal context into an equal context."""

import argparse
import asyncio
import copy
import datetime
import decimal
import email.message
import enum
import importlib
import logging
import pathlib
import queue
import threading
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass
from types import SimpleNamespace
from typing import NamedTuple
from zoneinfo import ZoneInfo

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import BaseModel

from mesh.integrations.durable.contexts.objects import Objects
from mesh.integrations.durable.contexts.snapshots import VALUES_LIMIT, Edit, Snapshot
from mesh.integrations.durable.contexts.values import DEPTH_LIMIT


class Order(BaseModel, validate_assignment=True, extra="allow"):
    cents: int = 0
    _notes: list = []


@dataclass(slots=True)
class Slotted:
    cents: int = 0


class Untracked(msgspec.Struct, gc=False):
    cents: int = 0


class Plain:
    cents = 0


class Basket(list):
    cents = 0


class Pair(NamedTuple):
    items: list


Colour = enum.Enum("Colour", "RED")
OBJECTS = Objects(__name__)


def replayed(context, change, refuse=lambda *reason: pytest.fail(str(reason))):
    twin, before = copy.deepcopy(context), Snapshot(OBJECTS, {"c": context})
    change(context)
    if before.may_differ(is_thorough=False):
        edits = before.written([*before.edits_until(Snapshot(OBJECTS, {"c": context}))], refuse)
        edits = msgspec.msgpack.decode(msgspec.msgpack.encode(edits), type=list[Edit])
        for bound in Snapshot(OBJECTS, {"c": twin}).read(edits):
            bound.make()
    return twin


@given(st.lists(st.tuples(*[st.integers(0, 20)] * 4), max_size=12))
def test_any_moves_among_nested_containers_are_repeated(moves):
    context = {"a": [1, {"b": [2, 3]}, []], "b": {"a": 1, "c": [True]}}
    known = [context, *context.values(), *context["a"][1:], context["b"]["c"], [], {}]

    def change(_):
        for where, what, key, action in moves:
            target, value = known[where % len(known)], [*known, 1, True, 1.0][what % 11]
            if isinstance(target, list):
                target[key % 3 : key % 3 + action % 2] = [value] * (action % 3)
            elif action % 3:
                target["abc"[key % 3]] = value
            else:
                target.pop("abc"[key % 3], None)

    assert repr(replayed(context, change)) == repr(context)


def test_new_values_keep_their_types():
    values = [
        Order(cents=1, gift=True), Slotted(1), Untracked(1), Pair([1]), Colour.RED, {1}, 2**70,
        SimpleNamespace(a=(1, b"\xff")), Counter("aab"), OrderedDict(a=1), deque([1], 3),
        defaultdict(list, {(1, 2): []}), decimal.Decimal("1.10"),
        datetime.datetime(2025, 10, 26, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"), fold=1),
    ]  # fmt: skip
    twin = replayed([], lambda context: context.extend(values))
    assert (twin, repr(twin)) == (values, repr(values))


@pytest.mark.parametrize("kind", [Order, Slotted, Untracked, Plain, Basket, SimpleNamespace])
def test_an_attribute_is_set_in_place_and_an_alias_stays_one(kind):
    def change(context):
        context["current"] = context["all"][0]
        context["current"].cents = 5

    assert replayed(kind(), lambda each: setattr(each, "cents", 5)).cents == 5
    twin = replayed({"all": (kind(),)}, change)
    assert twin["current"] is twin["all"][0]
    assert twin["current"].cents == 5


def test_a_library_is_recognised_beside_the_application(tmp_path, monkeypatch):
    names = ("installed_beside", "written_beside")
    for name in names:
        (tmp_path / f"{name}.py").write_text("class Client: ...")
    (tmp_path / "a-1.dist-info").mkdir()
    (tmp_path / "a-1.dist-info/RECORD").write_text("installed_beside.py,,\n")
    monkeypatch.syspath_prepend(tmp_path)
    kinds = [importlib.import_module(name).Client for name in names]
    assert [*map(OBJECTS.is_data, kinds)] == [False, True]


@pytest.mark.parametrize(
    ("make", "use", "is_change"),
    [
        (lambda: [0] * VALUES_LIMIT + [{"a": -1}], lambda it: it[-1].update(a=-2), True),
        (lambda: [0] * VALUES_LIMIT + [Order()], lambda it: setattr(it[-1], "cents", 1), True),
        (argparse.Namespace, lambda it: setattr(it, "seat", "30C"), True),
        (email.message.EmailMessage, lambda it: it.add_header("To", "ada"), True),
        (queue.Queue, lambda it: it.put(1), True),
        (asyncio.Event, asyncio.Event.set, True),
        (lambda: iter([1]), next, True),
        (lambda: (each for each in "ab"), next, True),
        (argparse.Namespace, lambda it: setattr(it, "lock", threading.Lock()), False),
        (lambda: pathlib.Path("a", "b"), lambda it: (hash(it), it.parts), False),
        (lambda: logging.getLogger(__name__), lambda it: it.debug("hello"), False),
        (threading.Semaphore, threading.Semaphore.acquire, False),
    ],
)
def test_a_change_that_cannot_be_recorded_is_told_from_mere_use(make, use, is_change):
    snapshot = Snapshot(OBJECTS, {"c": [value := make()]})
    assert not snapshot.may_differ(is_thorough=True)
    use(value)
    assert snapshot.may_differ(is_thorough=True) is is_change


class Login(BaseModel):
    __mesh_unrecorded__ = ("password", "_seen")

    user: str
    password: str
    _seen: list = ["hunter2"]


def test_the_unrecorded_attributes_of_a_new_object_come_back_empty():
    (twin,) = replayed([], lambda each: each.append(Login(user="ada", password="hunter2")))
    assert (vars(twin), twin.__pydantic_private__) == (
        {"user": "ada", "password": None},
        {"_seen": []},
    )


def test_the_order_of_an_ordered_dict_is_restored():
    assert [*replayed(OrderedDict(a=1, b=1), lambda each: each.move_to_end("a"))] == ["b", "a"]


def test_what_cannot_be_rebuilt_is_named_and_the_rest_is_restored():
    class Local:
        pass

    deep, refused = [], {}
    for _ in range(DEPTH_LIMIT + 1):
        deep = [deep]
    new = {"deep": deep, "local": [Local()], "code": lambda: 0, "fine": [[]] * 2}
    assert replayed({}, lambda each: each.update(new), refused.__setitem__) == {"fine": [[], []]}
    assert [path[1] for path in refused] == ["['deep']", "['local']", "['code']"]


@pytest.mark.parametrize(
    "value", [["instance", ["threading", "Thread"], []], ["variable", "os", "environ"], ["x"]]
)
def test_a_record_cannot_name_a_librarys_objects(value):
    with pytest.raises(Exception, match=r"Thread|environ|unknown kind"):
        Snapshot(OBJECTS, {"c": {}}).read([Edit(("c",), "", "set", [["plain", "a"], value])])
