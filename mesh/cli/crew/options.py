"""The options that several commands of `mesh crew` have."""

from pathlib import Path
from typing import Annotated

import typer

AgentOption = Annotated[
    list[str] | None,
    typer.Option(
        "--agent",
        metavar="AGENT",
        help="A coding agent of this machine: codex, claude, gemini, opencode, the name of a table "
        "in crew.toml, or a command that reads its prompt from stdin. Can be repeated. Defaults to "
        "all agents in crew.toml.",
        show_default=False,
    ),
]
TestOption = Annotated[
    list[str] | None,
    typer.Option(
        "--test",
        metavar="LINE",
        help="The shell line that runs the tests. Defaults to `test` in crew.toml.",
        show_default=False,
    ),
]
CrewDirOption = Annotated[
    Path | None,
    typer.Option(
        "--dir",
        metavar="FOLDER",
        help="The mesh folder. A repository's crew keeps its first one, which defaults to "
        "$MESH_DIR, then the nearest .mesh if it runs, then a new one outside the checkout.",
        show_default=False,
    ),
]
SandboxOption = Annotated[
    bool | None,
    typer.Option(
        "--sandbox/--no-sandbox",
        help="Whether agents, `setup`, hooks and tests are confined to their clones. By default "
        "they are with a known agent, and the tests also if another host's are. A command of "
        "your own is confined if crew.toml has [sandbox].",
        show_default=False,
    ),
]


def only_test(lines: list[str] | None) -> str | None:
    """Return the line of `--test`. A second one is refused, since it would replace the first."""
    if lines and len(lines) > 1:
        raise typer.BadParameter("--test was given twice: join the commands with && in one line")
    return lines[0] if lines else None
