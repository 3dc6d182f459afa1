"""Wrapped handlers have the types that they had in earlier releases under the same Python."""

import sys
from collections.abc import AsyncIterator

import pytest

from mesh.agent.declaration.actor import as_turn
from mesh.agent.declaration.generator_handlers import collecting
from mesh.agent.declaration.quotes import inputs_named_by
from mesh.local.values.annotations import hints_of, set_annotations, wraps

TYPES = {"n": int, "return": AsyncIterator[int]}


def wrapped(function):
    return as_turn(collecting(function, None), None, None)


@pytest.mark.parametrize("is_assigned", [True, False])
def test_annotations_that_were_assigned_or_changed_count_as_they_did(is_assigned, caplog):
    async def count(n: str):
        yield n

    if is_assigned:
        count.__annotations__ = TYPES
    else:
        count.__annotations__.update(TYPES)
    released = TYPES if sys.version_info < (3, 14) else {} if is_assigned else {"n": str}
    assert hints_of(wrapped(count), {}) == released
    assert caplog.text.count("handler count: ") == (not released)
    assert hints_of(wraps(count)(lambda n: n), {}) == TYPES


def test_annotations_can_be_set_so_that_every_python_keeps_them(caplog):
    async def count(n):
        yield n

    set_annotations(count, TYPES)
    assert hints_of(wrapped(count), {}) == TYPES
    assert not caplog.text


def test_a_handler_may_name_what_only_a_type_checker_imports():
    names, hint = {}, "Context" if sys.version_info >= (3, 14) else "'Context'"
    exec(f"async def count(ctx: {hint}, n: int): yield n", names)
    assert hints_of(wrapped(names["count"]), {"Context": str}) == {"ctx": str, "n": int}
    assert inputs_named_by(names["count"], "count", "{}") == ["n"]
