"""The generated pages are up to date, and leave out nothing that the running code offers."""

import inspect
import re
from collections.abc import Iterator
from functools import cache

import pytest
import typer.main
from typer.core import TyperCommand, TyperGroup

import mesh
from docs.tools import markup, python_api, reference
from mesh.agent import rules
from mesh.cli.app import app
from mesh.local.generated.board import Board

pages = cache(reference.pages)


def section(page, heading):
    text = pages()[reference.FOLDER / page]
    return text.split(f"# {heading}\n")[1].partition("\n#")[0]


def verbs(group: TyperGroup, before: str = "") -> Iterator[tuple[str, TyperCommand]]:
    """All verbs, those of groups with the group's name."""
    for name, command in group.commands.items():
        if isinstance(command, TyperGroup):
            yield from verbs(command, f"{before}{name} ")
        else:
            assert isinstance(command, TyperCommand), name
            yield f"{before}{name}", command


VERBS = dict(verbs(typer.main.get_command(app)))


def test_the_generated_pages_are_up_to_date():
    stored = {path: path.read_text("utf-8") for path in reference.FOLDER.rglob("*.md")}
    generated = {*pages(), *(path for path in stored if reference.NOTICE in stored[path])}
    stale = sorted(path.name for path in generated if stored.get(path) != pages().get(path))
    assert not stale, "run `make reference`"


def test_every_command_is_shown_with_its_options():
    for verb, command in VERBS.items():
        options = {name for it in command.params if not it.hidden for name in it.opts}
        shown = re.findall(r"--[\w-]+", section("cli.md", f"mesh {verb}"))
        assert {name for name in options if name.startswith("--")} <= set(shown), verb


def test_a_shared_option_is_described_as_each_of_its_commands_does():
    table = section("cli.md", "Shared options")
    meanings = dict(re.findall(r"(?m)^\| `(--[\w-]+)[^`]*` \| (.*) \|$", table))
    named = set()
    for verb, command in VERBS.items():
        line = section("cli.md", f"mesh {verb}").partition("(#shared-options)")[2].split("\n")[0]
        for name in re.findall(r"--[\w-]+", line):
            (option,) = (it for it in command.params if name in it.opts)
            assert meanings[name].startswith(markup.prose(option.help)), (verb, name)
            named.add(name)
    assert "--budget" in named
    assert named == set(meanings)


def test_every_exported_name_is_in_the_index():
    index = pages()[reference.FOLDER / "python-api.md"]
    names = [*mesh.__all__, *dict(inspect.getmembers(rules, inspect.isfunction))]
    assert [name for name in names if name[0] != "_" and f"[`{name}`]" not in index] == []


@pytest.mark.parametrize(
    ("page", "cls"),
    [("agents", mesh.Agent), ("clients", mesh.Client), ("context", mesh.Context), ("data", Board)],
)
def test_every_public_method_is_shown_with_its_real_signature(page, cls):
    def shape(function):
        parameters = inspect.signature(function).parameters.values()
        return [
            (it.name, it.kind, it.default is it.empty) for it in parameters if it.name != "self"
        ]

    for name, method in inspect.getmembers(cls, inspect.isfunction):
        if "_" not in (name[0], method.__name__[0]) and "Internal." not in method.__doc__:
            text = section(f"python/{page}.md", f"{cls.__name__}.{name}")
            code = text.partition("```python\n")[2].partition("\n```")[0]
            scope = dict(inspect.unwrap(method).__globals__)
            exec(f"from __future__ import annotations\n{code}: ...", scope)
            assert shape(scope[name]) == shape(method), name


@pytest.mark.parametrize(
    ("page", "name"),
    [
        ("context", "Context"),
        *(("clients", name) for name in ("Client", "AsyncClient", "Handle", "AsyncHandle")),
    ],
)
def test_every_name_that_completion_offers_has_an_entry(page, name):
    # An editor reads the source, which has the attributes too. A notebook asks the object.
    offered = {*python_api.members_of(python_api.find(f"mesh.{name}"))}
    offered |= {*dir(object.__new__(getattr(mesh, name)))}
    text = pages()[reference.FOLDER / "python" / f"{page}.md"]
    described = re.findall(rf"(?m)^### (?:{name}|{name.removeprefix('Async')})\.(\w+)$", text)
    attributes = section(f"python/{page}.md", name).partition("| Attribute |")[2]
    described += re.findall(r"(?m)^\| `(\w+)` \|", attributes)
    assert sorted(it for it in offered - {*described} if it[0] != "_") == []


def test_a_limit_follows_its_constant(monkeypatch):
    monkeypatch.setattr("mesh.definitions.limits.VALUE_LIMIT", 1536 * 1024)
    assert "input or result | 1,536 KiB |" in reference.pages()[reference.FOLDER / "limits.md"]


def test_the_notes_of_a_command_come_below_its_options():
    command = VERBS["down"]
    above, below = command.get_help(typer.Context(command)).split("Options:")
    assert '"stopped"' not in above
    assert '"stopped"' in below


@pytest.mark.parametrize(("verb", "command"), VERBS.items(), ids=list(VERBS))
def test_the_help_of_a_verb_fits_a_terminal_of_80_columns(verb: str, command: TyperCommand) -> None:
    text = command.get_help(typer.Context(command, info_name=verb, terminal_width=78))
    assert [line for line in text.splitlines() if len(line) > 80] == [], verb
