"""Wrapped handlers keep their types under every Python, however they got them."""

import sys
from collections.abc import AsyncIterator

import pytest

from mesh.agent.declaration.actor import as_turn
from mesh.agent.declaration.generator_handlers import collecting
from mesh.agent.declaration.quotes import inputs_named_by
from mesh.agent.signatures.annotations import hints_of

TYPES = {"n": int, "return": AsyncIterator[int]}


def wrapped(function):
    return as_turn(collecting(function, None), None, None)


@pytest.mark.parametrize("is_assigned", [True, False])
def test_annotations_that_were_assigned_or_changed_are_kept(is_assigned):
    async def count(n: str):
        yield n

    if is_assigned:
        count.__annotations__ = TYPES
    else:
        count.__annotations__.update(TYPES)
    assert hints_of(wrapped(count), {}) == TYPES


def test_a_handler_may_name_what_only_a_type_checker_imports():
    names, hint = {}, "Context" if sys.version_info >= (3, 14) else "'Context'"
    exec(f"async def count(ctx: {hint}, n: int): yield n", names)
    assert hints_of(wrapped(names["count"]), {"Context": str}) == {"ctx": str, "n": int}
    assert inputs_named_by(names["count"], "count", "{}") == ["n"]
