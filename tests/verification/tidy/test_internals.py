"""Only a `patches.py` imports the internals of a framework or of a model's client."""

import ast
import re

from tests.support.tree import modules, parsed

LIBRARIES = r"(agents|lang\w+|openai|pydantic_ai)"
LIBRARY = re.compile(rf"(from|import) {LIBRARIES}")
INTERNAL = re.compile(rf"{LIBRARIES}(\.\w+)*\.(_|run_internal)")


def test_internals_are_imported_in_one_place() -> None:
    found = [
        f"{file}: {name}"
        for file, text in modules("mesh")
        if not file.endswith("/patches.py") and LIBRARY.search(text)
        for node in ast.walk(parsed(text))
        if isinstance(node, ast.Import | ast.ImportFrom)
        for alias in node.names
        if INTERNAL.match(name := f"{getattr(node, 'module', '')}.{alias.name}".lstrip("."))
    ]
    assert found == []
