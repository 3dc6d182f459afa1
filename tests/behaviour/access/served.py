"""The verbs that a real peer answers, as its source has them."""

import ast
from pathlib import Path

from mesh import runtime


def served_verbs():
    """Yields the keys of the tables from which a real peer puts its verbs together."""
    for path in Path(runtime.__file__).parent.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if getattr(node, "name", "") in ("verbs", "_make_server", "LocalServer"):
                for table in (each for each in ast.walk(node) if isinstance(each, ast.Dict)):
                    for key in filter(None, table.keys):
                        yield key.value if isinstance(key, ast.Constant) else ast.unparse(key)
