"""The reference names every refusal of strong board, ballots and electorates, and no other."""

import ast
import re

from mesh.local.generated.strong import StrongBoard
from tests.support.paths import ROOT

STRONG, DECIDE, ELECTORS = "strong", "decide", "electors"
SOURCES = {
    "protocols/voting/orders.py": STRONG,
    "mesh/runtime/local_server/arguments.py": STRONG,
    "mesh/runtime/local_server/data/strong.py": STRONG,
    "mesh/local/requests/strong_requests.py": STRONG,
    "protocols/voting/ballots.py": DECIDE,
    "protocols/voting/ballot.py": DECIDE,
    "protocols/voting/chain.py": ELECTORS,
    "mesh/runtime/local_server/data/ballots.py": DECIDE,
}
"""Whatever raises `Refused` there, and what for."""


def raised():
    """Each kind that is refused, with what it is refused of."""
    paths = {*(ROOT / "protocols" / "voting").glob("*.py"), *map(ROOT.joinpath, SOURCES)}
    for path in sorted(paths):
        name = path.relative_to(ROOT).as_posix()
        tree = ast.parse(path.read_text("utf-8"))
        for function in ast.walk(tree):
            if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
                continue
            for call in ast.walk(function):
                if isinstance(call, ast.Call) and getattr(call.func, "id", "") == "Refused":
                    kind = call.args[0]
                    if isinstance(kind, ast.Constant):  # else one that was refused before
                        what = ELECTORS if "electorate" in function.name else SOURCES[name]
                        yield kind.value, what


def told():
    """The same of the docstring from which the reference is generated."""
    for row in re.findall(r"- `(\w+)` \((.+?)\):", StrongBoard.__doc__):
        for what in re.findall(r"`(\w+)`", row[1]):
            yield row[0], what


def test_the_table_of_refusals_is_that_of_the_source():
    assert sorted(set(told())) == sorted(set(raised()))
