"""Fills the small disk at FOLDER under `mesh.embedded`, and then under `mesh dev`.

python -m tests.system.processes.storage.owners_on_full_disk FOLDER
"""

import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

import mesh
from mesh.local.errors import NoPeer
from mesh.local.ipc.discovery import is_running
from tests.support.processes.dev_terminal import DevTerminal
from tests.support.processes.rig import PATIENCE_S, until

agent = mesh.Agent("holder")


@agent.workflow
async def hold(ctx: mesh.Context, text: str) -> int:
    await ctx.receive("go")
    return len(text)


def send_much(client, task):
    for _ in range(100):
        client.send(task, "unread", "x" * 50_000)


@contextmanager
def filled(disk, client, accepted):
    """Fills the disk, and submits until the peer has stopped."""

    def submit(count):
        for _ in range(count):
            accepted.append(client.submit("hold", text="x" * 20_000).id)

    submit(3)
    with suppress(OSError), (disk / "filler").open("wb") as file:
        while True:
            file.write(bytes(65_536))
    with pytest.raises(NoPeer, match=r"peer-1 has stopped: .*(is full|No space)"):  # noqa: PT012
        with suppress(mesh.Refused):  # The peer may notice in time, but still takes messages.
            submit(100)
        send_much(client, accepted[0])
    yield
    (disk / "filler").unlink()


def main(disk):
    folder, accepted = disk / ".mesh", []
    with mesh.embedded(agent, dir=folder) as client:
        with filled(disk, client, accepted):
            assert not is_running(folder)
        until(lambda: is_running(folder), "the peer to come back by itself")
        assert client.task(accepted[0])

    (disk / "app.py").write_text(f"from {__spec__.name} import agent")
    with DevTerminal(disk) as dev:
        dev.expect("ready: ")
        with dev.client() as client, filled(disk, client, accepted):
            dev.expect("its disk is full")
            assert dev.process.wait(PATIENCE_S) != 0
            # The peer may start, and then stops at its first write.
            with (
                pytest.raises(NoPeer, match="disk is full"),
                mesh.embedded(agent, dir=folder) as late,
            ):
                send_much(late, accepted[0])

    with mesh.embedded(agent, dir=folder) as client:
        for task in accepted:
            client.send(task, "go", None)
            assert client.handle(task).result(PATIENCE_S) == 20_000


if __name__ == "__main__":
    main(Path(sys.argv[1]))
