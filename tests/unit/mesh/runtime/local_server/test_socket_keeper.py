"""A peer's socket whose folder the system cleans away."""

import shutil
from pathlib import Path

import trio
import trio.testing

from mesh.runtime.local_server.unix_socket import LOOK_EVERY_S, keep_socket
from protocols.errors import ConfigurationError


class Places:
    """Where the socket belongs, and where it was put."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.problem = ""
        self.moved: list[Path] = []

    def find(self) -> Path:
        if self.problem:
            raise ConfigurationError(self.problem)
        self.folder.mkdir(exist_ok=True)
        (self.folder / "folder").touch()
        return self.folder / "peer-1.sock"

    def move(self, path: Path) -> None:
        self.moved.append(path)
        path.touch()


async def test_a_socket_that_is_gone_is_made_anew_and_once(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    places = Places(tmp_path / "run")
    first = places.find()
    first.touch()
    nursery.start_soon(keep_socket, first, places.find, places.move)
    await trio.sleep(10 * LOOK_EVERY_S)
    assert places.moved == []
    shutil.rmtree(places.folder)
    await trio.sleep(10 * LOOK_EVERY_S)
    assert places.moved == [first]
    # The user logs out: another folder is the right one from now on.
    shutil.rmtree(places.folder)
    places.folder = tmp_path / "elsewhere"
    await trio.sleep(10 * LOOK_EVERY_S)
    assert places.moved == [first, tmp_path / "elsewhere" / "peer-1.sock"]
    nursery.cancel_scope.cancel()


async def test_the_keeper_waits_if_there_is_no_place_for_the_socket(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    places = Places(tmp_path)
    places.problem = "somebody else owns it"
    nursery.start_soon(keep_socket, tmp_path / "gone.sock", places.find, places.move)
    await trio.sleep(10 * LOOK_EVERY_S)
    assert places.moved == []
    nursery.cancel_scope.cancel()
