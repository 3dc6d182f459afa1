"""The reference of the Python API, from signatures and docstrings.

The source is parsed and not imported, so no framework is loaded. A member is left out if it has no
docstring, or if that calls it "Internal."
"""

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import griffe

import mesh
from docs.tools.markup import link_to, paragraphs, prose, table

ROOT = Path(__file__).resolve().parents[2]
PAGES = {
    "agents": (
        "Agents",
        """mesh.Agent mesh.agent.Actor mesh.Duration mesh.Sensitive mesh.agent.*
        mesh.external_programs.skills.add_command""",
    ),
    "context": (
        "The context",
        """mesh.Context mesh.agent.ChildHandle mesh.agent.Memory mesh.agent.MemoryBatch
        mesh.agent.Turn mesh.topic_format.TopicEvent mesh.topic_format.BoardChange""",
    ),
    "clients": (
        "Clients",
        """mesh.Client mesh.AsyncClient mesh.embedded mesh.client.Handle mesh.client.* mesh.*
        mesh.local.options.Changes
        mesh.local.generated.tokens.Tokens mesh.local.grants.NewToken mesh.local.grants.Grant""",
    ),
    "data": (
        "Shared data",
        """mesh.local.generated.board.* mesh.Edits mesh.local.requests.board_requests.Entry
        mesh.local.requests.board_requests.Change mesh.local.requests.board_requests.Written
        mesh.local.requests.board_requests.BoardStatus mesh.Chain mesh.AsyncChain mesh.ChainReport
        mesh.local.requests.chains.PendingWork mesh.local.requests.chains.FailedWork
        mesh.local.requests.board_requests.Found mesh.local.requests.board_requests.Answer
        mesh.local.generated.strong.StrongBoard mesh.local.requests.strong_requests.Transaction
        mesh.local.requests.strong_requests.Grant mesh.local.requests.strong_requests.Holding
        mesh.local.generated.blobs.Blobs mesh.BlobRef mesh.agent.rules.*""",
    ),
    "models": (
        "Models and frameworks",
        """mesh.Model mesh.models.* mesh.integrations.langgraph.* mesh.integrations.openai_agents.*
        mesh.integrations.pydantic_ai.* mesh.integrations.mcp.tools.add_tools
        mesh.integrations.a2a.skills.add_skills""",
    ),
    "testing": ("Testing", "mesh.testing.LocalMesh mesh.testing.*"),
    "errors": (
        "Errors",
        """mesh.MeshError mesh.TaskFailed mesh.Refused mesh.BatchRefused mesh.BudgetExceeded
        mesh.Unauthorized mesh.Forbidden mesh.RateLimited mesh.NoPeer mesh.client.ConnectionLost
        mesh.NoRetry mesh.RetryAfter mesh.StepFailed mesh.Unanswered mesh.OutcomeUnknown
        mesh.WorkflowChanged mesh.Cancelled mesh.agent.NoSecret""",
    ),
}
"""Each page's title and names. A star stands for a module's exports that have no other place."""
ESSAYS = {"agents": "mesh.agent", "clients": "mesh.client"}
"""The packages whose docstrings have further sections for a page."""
PUBLIC = re.compile(r"mesh(\.(agent(\.rules)?|client|models|testing|integrations\.\w+))?")
"""The modules that programs import from."""
ADAPTERS = ("MeshDurability", "MeshSaver", "MeshStore")
"""Their methods are those of a framework's base class, which that framework documents."""
INTERNAL_PARAMETER = re.compile(r"^ *(\w+): Internal\.", re.MULTILINE)
"""Hides one parameter, and not the member that has it."""
LINE_WIDTH = 88


@cache
def _module(name: str) -> griffe.Module | None:
    stem = ROOT.joinpath(*name.split("."))
    for path in (stem.with_suffix(".py"), stem / "__init__.py"):
        if path.exists():
            return griffe.visit(name, path, path.read_text("utf-8"))
    return None


def find(path: str) -> Any:
    """Returns the definition of a name, or None if it belongs to another library."""
    home, _, name = path.rpartition(".")
    if not home or (module := _module(home)) is None:
        return None
    found = module.members[name]
    return find(found.target_path) if found.is_alias else found


def _expanded(pattern: str) -> list[str]:
    home, _, name = pattern.rpartition(".")
    if name != "*":
        return [pattern]
    module = _module(home)
    own = [name for name, each in module.members.items() if not each.is_alias and is_shown(each)]
    return [f"{home}.{it}" for it in (mesh.__all__ if home == "mesh" else module.exports or own)]


@cache
def contents() -> dict[str, list[str]]:
    """Returns the full names on each page."""
    patterns = [(page, each) for page, (_, names) in PAGES.items() for each in names.split()]
    placed = {find(each).path for _, each in patterns if not each.endswith("*")}
    names: dict[str, list[str]] = {page: [] for page in PAGES}
    for page, pattern in patterns:
        for path in _expanded(pattern):
            if path == pattern or find(path).path not in placed:
                placed.add(find(path).path)
                names[page].append(path)
    return names


def index() -> str:
    """Returns a table of all pages and their names."""
    rows = []
    for name, (title, _) in PAGES.items():
        file = f"python/{name}.md"
        links = (link_to(_heading(path), page=file) for path in contents()[name])
        rows.append((f"[{title}]({file})", ", ".join(links)))
    return table(("Page", "Names"), rows)


def page(name: str) -> str:
    """Returns one of `PAGES`."""
    blocks = [f"# {PAGES[name][0]}"]
    for number, path in enumerate(contents()[name]):
        blocks += _definition(path)
        if number == 0 and name in ESSAYS:
            blocks.append(prose(_module(ESSAYS[name]).docstring.value.partition("\n\n")[2]))
    return paragraphs(blocks) + "\n"


def _heading(path: str) -> str:
    """Integrations share names, so theirs begin with the package."""
    words = path.split(".")
    return f"{words[2]}.{words[-1]}" if words[1] == "integrations" else words[-1]


def is_shown(member: Any) -> bool:
    """Returns whether a member gets an entry."""
    if member.name.startswith("_") or member.docstring is None:
        return False
    return not re.search(r"\bInternal[.:]", INTERNAL_PARAMETER.sub("", member.docstring.value))


def members_of(cls: Any) -> dict[str, Any]:
    """Returns the members of a class, with those that it inherits."""
    members = {name: each for name, each in cls.members.items() if not each.is_alias}
    for base in cls.bases:
        if (found := find(base.canonical_path)) is not None and found.is_class:
            members = members_of(found) | members
    return members


def _definition(path: str) -> Iterator[str]:
    home, _, name = path.rpartition(".")
    found = find(path)
    if name in mesh.__all__ and find(f"mesh.{name}") is found:
        home = "mesh"
    members = members_of(found) if found.is_class else {}
    bases = found.bases if found.is_class else []
    is_record = any(str(base).endswith(("Struct", "NamedTuple")) for base in bases)
    code = [f"from {home} import {name}"] if PUBLIC.fullmatch(home) else []
    if found.is_function:
        code.append(_signature(found))
    elif found.is_attribute:
        code.append(f"{name} = {_double_quoted(str(found.value))}")
    elif "__init__" in members and (is_record or "\nArgs:" in found.docstring.value):
        code.append(_call(name, _parameters(members["__init__"])))
    elif is_record:
        named = [it for it in members.values() if it.is_attribute and not it.name.startswith("__")]
        fields = [it for it in named if "property" not in it.labels]
        if any(f.name.startswith("_") for f in fields):  # Users read such a record, but make none.
            read = (_typed(it.name, it.annotation) for it in named if not it.name.startswith("_"))
            code = [
                "\n\n\n".join(
                    [*code, "\n    ".join([f"class {name}:", *map(_double_quoted, read)])]
                )
            ]
        else:
            parts = [_typed(f.name, f.annotation, f.value) for f in fields]
            code.append(_call(name, ["*"] * ("kw_only" in found.keywords) + parts))
    elif "total" in getattr(found, "keywords", ()):
        keys = (_double_quoted(_typed(key.name, key.annotation)) for key in members.values())
        body = "\n    ".join([f"class {name}(TypedDict, total=False):", *keys])
        code = ["\n\n\n".join([*code, body])]
    elif path in contents()["errors"]:
        code.append(_call(f"class {name}", [str(base) for base in found.bases]))
    yield f"## {_heading(path)}"
    yield _code(paragraphs(code))
    yield from _docstring(found)
    if name in ADAPTERS:
        return
    if name.startswith("Async"):
        twin = name.removeprefix("Async")
        yield f"It has the members of {link_to(twin)}, as coroutines where they wait."
        members = {it: members[it] for it in members.keys() - members_of(find(f"{home}.{twin}"))}
    shown = sorted(word for word, member in members.items() if is_shown(member))
    if len(shown) > 5:
        yield "Members: " + ", ".join(link_to(f"{name}.{word}", word) for word in shown)
    for word in shown:
        yield f"### {name}.{word}"
        member = members[word]
        yield _code(_signature(member) if member.is_function else _typed(word, member.annotation))
        yield from _docstring(member)


def _code(text: str) -> str:
    return text and f"```python\n{text}\n```"


def _double_quoted(value: str) -> str:
    """Quotes strings as `ruff format` does, because it also formats the code in pages."""
    return value if '"' in value else value.replace("'", '"')


def _typed(name: str, annotation: object, default: object = None) -> str:
    return name + (f": {annotation}" if annotation else "") + (f" = {default}" if default else "")


def _parameters(function: Any) -> list[str]:
    kinds, parts, previous = griffe.ParameterKind, [], None
    stars = {kinds.var_positional: "*", kinds.var_keyword: "**"}
    hidden = INTERNAL_PARAMETER.findall(function.docstring.value if function.docstring else "")
    for each in function.parameters:
        if each.name.startswith("_") or each.name in hidden:
            continue
        if each.name in ("self", "cls"):
            continue
        if previous is kinds.positional_only and each.kind is not previous:
            parts.append("/")
        if each.kind is kinds.keyword_only and previous not in (each.kind, kinds.var_positional):
            parts.append("*")
        star, previous = stars.get(each.kind, ""), each.kind
        parts.append(_typed(star + each.name, each.annotation, None if star else each.default))
    return [*parts, "/"] if previous is kinds.positional_only else parts


def _is_internal(parameter: Any) -> bool:
    return bool(INTERNAL_PARAMETER.match(f"{parameter.name}: {parameter.description}"))


def _call(head: str, parts: list[str], tail: str = "") -> str:
    line = f"{head}({', '.join(parts)}){tail}"
    if len(line) <= LINE_WIDTH:
        return line
    return "\n".join([f"{head}(", *(f"    {part}," for part in parts), f"){tail}"])


def _signature(function: Any) -> str:
    head = f"{'async def' if 'async' in function.labels else 'def'} {function.name}"
    return _call(head, _parameters(function), f" -> {function.returns}")


def _docstring(found: Any) -> Iterator[str]:
    # Without a parent, griffe does not look for annotations in modules that are not loaded.
    sections = griffe.Docstring(found.docstring.value if found.docstring else "").parse(
        "google", warnings=False, returns_multiple_items=False, returns_named_value=False
    )
    for section in sections:
        kind, value = section.kind.value, section.value
        if kind == "text":
            yield prose(value)
        elif kind in ("parameters", "attributes"):
            shown = [it for it in value if kind == "attributes" or not _is_internal(it)]
            rows = [(f"`{each.name}`", prose(each.description)) for each in shown]
            yield table((kind.title().removesuffix("s"), "Meaning"), rows)
        elif kind == "raises":
            yield "\n".join(f"- Raises `{it.annotation}`: {prose(it.description)}" for it in value)
        elif kind in ("returns", "yields"):
            # What stands before a colon is taken for a type, but ours are sentences.
            text = ": ".join(filter(None, (value[0].annotation, value[0].description)))
            yield f"**{kind.title()}:** {prose(text)}"
        elif kind == "examples":
            yield from (_code(text) for _, text in value)
        else:
            yield f"**{section.title}:** {prose(value.description)}"
