"""Every invariant that the code names is stated once, where `mesh sim invariants` finds it."""

import ast
import re
from collections import Counter
from collections.abc import Iterator

from simulations.invariants import invariants
from tests.support.tree import PACKAGES, modules, parsed

NAME = re.compile(r"([a-z]+(?:-[a-z]+)+)(?=:|$)")


def named_in(source: str) -> Iterator[str]:
    """Invariants named by assertions and violations."""
    for each in ast.walk(parsed(source)):
        message = None
        if isinstance(each, ast.Assert):
            message = each.msg
        elif isinstance(each, ast.Call) and getattr(each.func, "id", "") == "Violation":
            message = each.args[0]
        first = message.values[0] if isinstance(message, ast.JoinedStr) else message
        if isinstance(first, ast.Constant) and (name := NAME.match(str(first.value))):
            yield name[1]


def test_every_invariant_is_stated_once() -> None:
    counted = Counter(each.invariant for each in invariants())
    assert counted
    assert [name for name, times in counted.items() if times > 1] == []


def test_every_invariant_that_the_code_names_is_stated() -> None:
    known = {each.invariant for each in invariants()}
    named = {(file, name) for file, text in modules(*PACKAGES) for name in named_in(text)}
    assert sorted(f"{file}: {name}" for file, name in named if name not in known) == []
