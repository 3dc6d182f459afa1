"""A mesh of five hosts in network namespaces, some of which a test destroys."""

import contextlib
from collections.abc import Iterator

from mesh.client import Client
from tests.support.namespaces.lan import Lan
from tests.support.namespaces.lan_mesh import HEAL_S, found, view
from tests.support.processes.keepers import KEPT
from tests.support.processes.rig import RUNNING, until

NAMES = ("anna", "bert", "carl", "dora", "emil")


class Network:
    """Five hosts, a peer on each, and whoever is left of them to be asked."""

    def __init__(self, made: Lan) -> None:
        self.lan = made
        self.by_name = {host.mesh.path.name: host for host in made.hosts}

    def client(self) -> Client:
        """Of the last host that is there: anna's tasks are the ones that are lost."""
        name, host = list(self.by_name.items())[-1]
        return host.mesh.client(name)

    def lose(self, name: str) -> None:
        self.by_name.pop(name).lose()


@contextlib.contextmanager
def joined(made: Lan) -> Iterator[Network]:
    """The peers of all hosts, as one mesh."""
    with contextlib.ExitStack() as ends:
        for host in made.hosts:
            RUNNING.append(host.mesh)
            ends.callback(RUNNING.remove, host.mesh)
            ends.callback(host.mesh.down)
            ends.callback(host.stop)
        found(made, "--agents", KEPT)
        others = ["alive"] * (len(made.hosts) - 1)
        until(
            lambda: all(list(view(host).values()) == others for host in made.hosts),
            "all to see all",
            HEAL_S,
        )
        yield Network(made)
