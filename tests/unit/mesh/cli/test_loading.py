"""A verb loads what it needs and no more, and is the same verb as where all are loaded."""

import pytest
import typer

from mesh.cli.app import app
from mesh.cli.commands import command_line
from mesh.cli.verbs import MESH, Group
from tests.unit.mesh.cli.loaded_modules import PROGRAM, python

HEAVY = {
    "anyio", "asyncio", "cryptography", "importlib.metadata", "jsonschema_rs", "logging",
    "markdown_it", "pydantic", "pygments", "rich", "sqlite3", "structlog", "tempfile", "tomllib",
    "trio", "zmq", "mesh.agent", "mesh.core", "mesh.runtime", "mesh.storage", "protocols",
    "simulations",
}  # fmt: skip


def mesh(*words):
    return python(PROGRAM, *words)


@pytest.mark.parametrize("words", ["--help", "call --help", "board --help"])
def test_the_help_loads_nothing_heavy(words):
    status, _, loaded = mesh(*words.split())
    assert status == 0
    assert loaded & {*HEAVY, "msgspec", "mesh.client", "mesh.local"} == set()


@pytest.mark.processes
def test_a_call_loads_nothing_heavy_and_no_other_verb(tmp_path):
    there = ("--dir", str(tmp_path / ".mesh"))
    try:
        assert mesh("up", "-n", "1", "--detach", *there)[0] == 0
        status, said, loaded = mesh("call", "echo", "text=hello", *there)
    finally:
        mesh("down", *there)
    assert (status, "hello" in said) == (0, True), said
    assert loaded & HEAVY == set()
    own = {name.removeprefix("mesh.cli.") for name in loaded if name.startswith("mesh.cli.")}
    assert own == {
        "commands", "verbs", "inputs", "inputs.arguments",
        "tasks", "tasks.budgets", "tasks.call_and_submit",
        "terminal", "terminal.interrupts", "terminal.options", "terminal.output", "terminal.target",
    }  # fmt: skip


def test_a_client_loads_nothing_heavy():
    _, _, loaded = python("import sys; from mesh import Client; print('\\nloaded:', *sys.modules)")
    assert loaded & {*HEAVY, "subprocess", "typer", "mesh.local.requests.board_requests"} == set()


def helps(command, parent=None):
    """The help of a command, and of all below it."""
    context = typer.Context(command, parent, command.name, **command.context_settings)
    yield command.get_help(context)
    for each in getattr(command, "commands", {}).values():
        yield from helps(each, context)


def test_verbs_that_are_loaded_when_asked_for_are_those_of_the_whole_app():
    assert list(helps(command_line())) == list(helps(typer.main.get_command(app)))


def test_the_help_has_each_verb_under_its_heading_with_all_of_its_summary():
    sections = next(helps(command_line())).split("\n\n")
    told = {" ".join(section.split()) for section in sections}
    for heading, verbs in MESH.sections.items():
        rows = " ".join(f"{name} {each.summary}" for name, each in verbs.items())
        assert f"{heading}: {rows}" in told


def test_commands_that_inject_faults_have_a_heading_of_their_own():
    (faults,) = [verbs for heading, verbs in MESH.sections.items() if "Fault" in heading]
    assert list(faults) == ["kill", "pause", "resume"]


def test_no_name_is_under_two_headings():
    assert sum(map(len, MESH.sections.values())) == len(MESH.verbs)


@pytest.mark.parametrize(
    "words",
    [
        [],
        *(
            [name]
            for name, each in MESH.verbs.items()
            if isinstance(each, Group) and not each.default
        ),
    ],
)
def test_a_group_without_a_verb_is_wrong_usage_and_shows_its_help_on_stdout(words, capsys):
    assert command_line()(words, "mesh", standalone_mode=False) == 2
    printed = capsys.readouterr()
    assert printed.out.startswith(" ".join(["Usage: mesh", *words]))
    assert printed.err == ""


def test_a_mistyped_verb_is_wrong_usage():
    status, said, _ = mesh("cal")
    assert status == 2
    assert "No such command 'cal'" in said


def test_a_verb_that_stays_collects_garbage_as_ever():
    program = """\
import contextlib, gc
from mesh.cli import FIRST_COLLECTION, main
usual = gc.get_threshold()
with contextlib.suppress(SystemExit):
    main()
kept = [[] for _ in range(2 * FIRST_COLLECTION)]
assert gc.isenabled() and gc.get_threshold() == usual
print("\\nloaded:")
"""
    assert python(program, "--help")[0] == 0
