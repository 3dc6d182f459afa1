"""What `mesh doctor` finds out about workflows: the warnings of their runs, on any peer."""

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

from mesh.cli.doctor.finding import Finding
from mesh.local.errors import counted
from mesh.local.requests.partition_status import unheard

CHECK = "workflows"
ASK_S = 10.0
RUNS_LIMIT = 1000
"""The newest runs with warnings that are looked at."""


def look(sockets: Iterable[Path]) -> Iterator[Finding]:
    """Ask the first of these peers that answers for the runs with warnings in the whole mesh."""
    from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask

    wanted = {"workflows": True, "everywhere": True, "limit": RUNS_LIMIT, "only": {"warned": True}}
    for socket in sockets:
        try:
            told = ask(socket, "tasks", wanted, ASK_S)
        except (NoAnswer, QuestionRefused):
            continue
        if isinstance(told, dict):  # The first release answers with a list of its own tasks.
            yield from findings(told["tasks"], unheard(told))
            return


def findings(tasks: Iterable[dict[str, Any]], silent: Sequence[str]) -> Iterator[Finding]:
    """One finding for each version of a workflow that has runs with warnings.

    Args:
        tasks: newest first. A peer of an earlier release also sends those without warnings.
        silent: the peers and partitions that did not answer.
    """
    by_skill: dict[str, list[dict[str, Any]]] = {}
    for task in tasks:
        if task.get("warnings"):
            by_skill.setdefault(task["skill"], []).append(task)
    for skill, runs in sorted(by_skill.items()):
        newest = runs[0]
        yield Finding(
            CHECK, skill, "warning",
            f"{counted(len(runs), 'run')} with warnings; the newest ({newest['state']}) says: "
            f"{newest['warnings'][-1]}",
            "the result of such a run may be wrong, or its work may not be fully undone",
            f"`mesh why {newest['task']}` shows all its warnings; with "
            "`@agent.workflow(strict=True)` a replay that differs stops with an error",
        )  # fmt: skip
    if not by_skill:
        but = f", but {', '.join(silent)} did not answer" if silent else ""
        yield Finding(CHECK, "mesh", "ok", f"no run has a warning{but}")
