"""The warnings of `mesh doctor` while a restored mesh, or some of its work, is paused."""

from collections.abc import Iterable, Iterator
from pathlib import Path

from mesh.cli.doctor.finding import Finding
from mesh.local.errors import counted

ASK_S = 10.0


def look(sockets: Iterable[Path]) -> Iterator[Finding]:
    """Ask the first of these peers that answers what is paused."""
    from mesh.cli.tasks.pauses import words_of
    from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask

    for socket in sockets:
        try:
            status = ask(socket, "restore.status", None, ASK_S)
        except NoAnswer:
            continue
        except QuestionRefused:
            return
        if paused := status["paused"]:
            yield Finding(
                "restore", "mesh", "warning",
                f"work is paused in {counted(len(paused), 'partition')}",
                "the mesh is paused after its restore, so no task starts and no schedule fires",
                "cancel the tasks that must not run again, and then run `mesh restore --resume`",
            )  # fmt: skip
        if not status["missing"]:
            yield from _lacking_electors(socket)
        try:
            # Without a leader for every partition, the list might take long to fail.
            pauses = [] if status["missing"] else ask(socket, "queue.paused", None, ASK_S)
        except (NoAnswer, QuestionRefused):
            return
        for row in pauses:
            yield Finding(
                "pauses", row["kind"], "warning", f"{words_of(row)} was paused by {row['by']}",
                "its tasks are accepted, but do not start",
                f"run `mesh queue resume {words_of(row)}` once the pause is no longer needed",
            )  # fmt: skip
        if not status["missing"]:
            yield from _held_back(socket)
        return


def _lacking_electors(socket: Path) -> Iterator[Finding]:
    from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask

    try:
        lacking = ask(socket, "restore.electors", None, ASK_S)
    except (NoAnswer, QuestionRefused):
        return
    if lacking:
        wait_s = lacking["wait_s"]
        waits = f"wait for {wait_s} more seconds, and then " if wait_s else ""
        yield Finding(
            "restore", "electors", "warning",
            f"the restored mesh has {lacking['present']} of {lacking['expected']} electors",
            "votes wait" if wait_s is None else f"votes {waits}are decided without the others",
            "add electors with `mesh invite --elector` or `mesh electors add`, or accept the "
            "present ones with `mesh restore --resume`",
        )  # fmt: skip


def _held_back(socket: Path) -> Iterator[Finding]:
    """Warn of current versions that keep a later deploy from getting calls, or have no host."""
    from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask
    from protocols.tasks.skill_specs import version_order

    try:
        settings = ask(socket, "queue.versions", None, ASK_S)
        skills = ask(socket, "skills", None, ASK_S) if settings else []
    except (NoAnswer, QuestionRefused):
        return
    hosted = [row["skill"].partition("@") for row in skills]
    for row in settings:
        versions = [version for name, _, version in hosted if name == row["skill"]]
        if versions and (highest := max(versions, key=version_order)) != row["version"]:
            yield Finding(
                "versions", row["skill"], "warning",
                f"{row['by']} has made version {row['version']} current",
                f"version {highest} is hosted, but gets only the calls that name it",
                f"run `mesh queue version {row['skill']} --clear` once it should get the others",
            )  # fmt: skip
