"""The warning of `mesh doctor` while a restored mesh is still paused."""

from collections.abc import Iterable, Iterator
from pathlib import Path

from mesh.cli.doctor.finding import Finding
from mesh.local.errors import counted

ASK_S = 10.0


def look(sockets: Iterable[Path]) -> Iterator[Finding]:
    """Ask the first of these peers that answers which partitions are paused."""
    from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask

    for socket in sockets:
        try:
            paused = ask(socket, "restore.status", None, ASK_S)["paused"]
        except NoAnswer:
            continue
        except QuestionRefused:
            return
        if paused:
            yield Finding(
                "restore", "mesh", "warning",
                f"work is paused in {counted(len(paused), 'partition')}",
                "the mesh was restored with --paused, so no task starts and no schedule fires",
                "cancel the tasks that must not run again, and then run `mesh restore --resume`",
            )  # fmt: skip
        return
