"""The parts of the task engine and of its features get all that they call in their constructors."""

import ast

import pytest

from tests.support.tree import modules, parsed


def engine_and_features():
    every = dict(modules("protocols"))
    features = [name.removesuffix("feature.py") for name in every if name.endswith("/feature.py")]
    folders = ("protocols/tasks/", "protocols/features/", *features)
    return {name: text for name, text in every.items() if name.startswith(folders)}


def patches_in(source):
    """Yield the assignments with which a constructor or a feature changes another object."""
    for function in ast.walk(parsed(source)):
        if isinstance(function, ast.FunctionDef) and function.name.startswith(
            ("__init__", "attach_")
        ):
            added_to = [it.target for it in ast.walk(function) if isinstance(it, ast.AugAssign)]
            for node in ast.walk(function):
                is_set = isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)
                if is_set and node not in added_to and ast.unparse(node.value) != "self":
                    yield ast.unparse(node)


def gaps_in(source):
    """Yield the attributes that a class declares, and that its own constructor leaves unset."""
    for kind in ast.walk(parsed(source)):
        body = kind.body if isinstance(kind, ast.ClassDef) else ()
        for constructor in (it for it in body if getattr(it, "name", "") == "__init__"):
            stored = {
                node.attr
                for node in ast.walk(constructor)
                if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)
            }
            declared = [it for it in body if isinstance(it, ast.AnnAssign) and it.value is None]
            yield from (it.target.id for it in declared if it.target.id not in stored)


@pytest.mark.parametrize("find", [patches_in, gaps_in])
def test_no_object_is_patched_after_its_construction(find):
    sources = engine_and_features()
    assert {"protocols/tasks/task_leader.py", "protocols/actors/calls.py"} <= sources.keys()
    assert [f"{name}: {it}" for name, text in sources.items() for it in find(text)] == []


def test_a_patch_is_found():
    source = """
class Leader:
    charge: Callable
    def __init__(self, gate):
        self.pager = gate.pager = Pager()
        self.pager.is_needed = self.need
"""
    assert sorted(patches_in(source)) == ["gate.pager", "self.pager.is_needed"]
    assert list(gaps_in(source)) == ["charge"]
