"""Hosts with a peer each, and the faults that strike one of them for a while."""

import contextlib
import signal
from collections.abc import Iterator
from pathlib import Path

from tests.support.namespaces.lan import Host, Lan, lan
from tests.support.namespaces.lan_mesh import all_see_all, found
from tests.support.processes.rig import RUNNING, until

PATIENCE_S = 180.0


def three_hosts(path: Path, *options: str) -> contextlib.AbstractContextManager[Lan]:
    return named_hosts(path, ("anna", "bert", "carl"), *options)


@contextlib.contextmanager
def named_hosts(
    path: Path, names: tuple[str, ...], *options: str, founding: tuple[str, ...] = ()
) -> Iterator[Lan]:
    """Found a mesh on these hosts, whose peers get these options."""
    with lan(path) as made, contextlib.ExitStack() as ends:
        for name in names:
            host = made.add(name)
            RUNNING.append(host.mesh)
            ends.callback(RUNNING.remove, host.mesh)
            ends.callback(host.mesh.down)
            ends.callback(host.stop)
        found(made, *options, founding=founding)
        until(lambda: all_see_all(made), "all to see all", PATIENCE_S)
        yield made


def name_of(host: Host) -> str:
    return host.mesh.path.name


@contextlib.contextmanager
def killed(host: Host) -> Iterator[None]:
    host.kill()
    try:
        yield
    finally:
        host.serve()


@contextlib.contextmanager
def paused(host: Host) -> Iterator[None]:
    """Only the peer stops. Its workers go on with the transfers that they have begun."""
    host.mesh.signal(name_of(host), signal.SIGSTOP)
    try:
        yield
    finally:
        host.mesh.signal(name_of(host), signal.SIGCONT)


@contextlib.contextmanager
def cut_off(host: Host) -> Iterator[None]:
    """Clients on the host still reach its peer, which must not acknowledge what it will lose."""
    host.pull_cable()
    try:
        yield
    finally:
        host.plug_cable()
