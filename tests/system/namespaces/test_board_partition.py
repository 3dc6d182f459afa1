"""Eight hosts write to one blackboard while peers die and a partition comes and goes."""

import contextlib
import shutil
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from mesh.local.errors import MeshError
from tests.support.namespaces.lan import Host, Lan, lan
from tests.support.namespaces.lan_mesh import HEAL_S, found, sees, view
from tests.support.processes.accusations import accusations
from tests.support.processes.rig import RUNNING, until

NAMES = ("anna", "bert", "carl", "dora", "emil", "fred", "gina", "hugo")
RESTORED = "emil"
"""Whose disk is replaced by an older copy."""
WRITES = 20

pytestmark = [pytest.mark.slow, pytest.mark.namespaces]


@pytest.fixture
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lan]:
    with lan(tmp_path_factory.mktemp("lan")) as made, contextlib.ExitStack() as ends:
        for name in NAMES:
            host = made.add(name)
            RUNNING.append(host.mesh)
            ends.callback(RUNNING.remove, host.mesh)
            ends.callback(host.mesh.down)
            ends.callback(host.stop)
        found(made)
        yield made


class Writer:
    """Writes at one host's peer until it is told to end; remembers what was acknowledged."""

    def __init__(self, host: Host, ends: threading.Event) -> None:
        self.host = host
        self.name = host.mesh.path.name
        self.acknowledged: dict[str, object] = {}
        self._ends = ends
        self._thread = threading.Thread(target=self._write)
        self._thread.start()

    def join(self) -> None:
        self._thread.join()

    def _write(self) -> None:
        number = 0
        while not self._ends.is_set():
            # Whatever is not acknowledged may be there or not.
            with (
                contextlib.suppress(MeshError, OSError, TimeoutError),
                self.host.mesh.client(self.name) as client,
            ):
                while not self._ends.is_set():
                    number += 1
                    key = f"storm/{self.name}/{number}"
                    # Where a disk is lost, what it alone had is lost too.
                    if client.board.put(key, number).replicated or self.name != RESTORED:
                        self.acknowledged[key] = number
                    client.board.put("storm/shared", f"{self.name} {number}")
                    client.board.add("storm/names", self.name)
                    self._ends.wait(0.05)
            self._ends.wait(0.2)


def state(host: Host) -> dict[str, object]:
    with host.mesh.client(host.mesh.path.name) as client:
        return {entry.key: entry.value for entry in client.board.ls("storm/")}


def are_equal(network: Lan) -> bool:
    one, *others = (state(host) for host in network.hosts)
    return all(other == one for other in others)


def all_see_all(network: Lan) -> bool:
    return all(list(view(host).values()) == ["alive"] * 7 for host in network.hosts)


def more(writers: list[Writer]) -> None:
    """Every host has a number of further writes acknowledged."""
    enough = {each: len(each.acknowledged) + WRITES for each in writers}
    with contextlib.suppress(AssertionError):
        until(
            lambda: all(len(each.acknowledged) >= count for each, count in enough.items()),
            "writes at every host",
            HEAL_S,
        )
    short = {each.name: count - len(each.acknowledged) for each, count in enough.items()}
    assert max(short.values()) <= 0, f"writes that are missing at each host: {short}"


def test_eight_hosts_write_through_kills_an_old_copy_and_a_partition(
    network: Lan, tmp_path: Path
) -> None:
    until(partial(all_see_all, network), "all to see all", HEAL_S)
    anna, bert, _, _, emil, fred, gina, hugo = network.hosts
    home = emil.mesh.folder.peer_folder(RESTORED).path
    ends = threading.Event()
    writers = [Writer(host, ends) for host in network.hosts]
    try:
        more(writers)
        emil.kill()
        shutil.copytree(home, tmp_path / "copy")
        emil.serve()
        more(writers)
        network.split(fred, gina, hugo)
        until(partial(sees, anna, fred="dead", gina="dead", hugo="dead"), "two sides", HEAL_S)
        for host in (emil, gina):
            host.kill()
        shutil.rmtree(home)
        shutil.copytree(tmp_path / "copy", home)
        more([each for each in writers if each.host not in (emil, gina)])
        for host in (emil, gina):
            host.serve()
        more(writers)
        network.split(bert)
        until(partial(sees, anna, bert="dead", fred="alive"), "one to be alone", HEAL_S)
        more(writers)
        network.split()
        until(partial(all_see_all, network), "all to see all again", HEAL_S)
        more(writers)
    finally:
        ends.set()
        for writer in writers:
            writer.join()
    until(partial(are_equal, network), "equal replicas", HEAL_S)
    there = state(anna)
    for writer in writers:
        assert {key: there.get(key) for key in writer.acknowledged} == writer.acknowledged
    names = there["storm/names"]
    assert isinstance(names, list)
    assert sorted(names) == sorted(NAMES)
    for host in network.hosts:
        assert accusations(host.mesh.path) == []
