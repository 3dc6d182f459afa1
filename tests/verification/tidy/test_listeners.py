"""A part of a peer is told the events that it names in `hears`, and no others."""

import ast

from tests.support.paths import ROOT

RUNTIME = ROOT / "mesh" / "runtime"


def kinds_looked_for(notify: ast.FunctionDef) -> set[str]:
    kinds: set[str] = set()
    for node in ast.walk(notify):
        if isinstance(node, ast.MatchClass):
            kinds.add(ast.unparse(node.cls))
        elif isinstance(node, ast.Call) and ast.unparse(node).startswith("isinstance(event,"):
            kinds.update(ast.unparse(node.args[1]).split(" | "))
    return kinds


def test_each_part_hears_what_it_looks_for() -> None:
    deaf, parts = {}, 0
    for path in RUNTIME.rglob("*.py"):
        for part in ast.parse(path.read_bytes()).body:
            match part:
                case ast.ClassDef(body=[_, ast.Assign([ast.Name("hears")], heard), *rest]):
                    parts += 1
                    (notify,) = [each for each in rest if getattr(each, "name", "") == "notify"]
                    if missed := kinds_looked_for(notify) - set(map(ast.unparse, heard.elts)):
                        deaf[part.name] = missed
    assert parts > 10
    assert deaf == {}
