"""Hosts on one bridge: a network namespace each, a cable each, which can be pulled."""

import contextlib
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import IO

import pytest

from tests.support.namespaces.network import BRIDGE, add_host, add_switch, ip, lose_packets
from tests.support.paths import ROOT
from tests.support.processes.rig import LocalMesh, Ran, finish, start_cli

SUBNET = "10.77.0"
HINT = (
    "this machine lets a test make no network namespaces ({why}), so hosts on a network of their "
    "own are not tested: run as root, in a container with CAP_NET_ADMIN and CAP_SYS_ADMIN"
)


class Host:
    """A machine on the network: its namespace, its address, and the mesh folder on it.

    Attributes:
        mesh: the folder; what asks its peer by the local socket needs no network.
        address: where the others reach it.
    """

    def __init__(self, lan: "Lan", number: int, folder: Path) -> None:
        self.mesh = LocalMesh(folder)
        self.address = f"{SUBNET}.{number}"
        self.namespace = f"{lan.name}-{number}"
        self.port = f"port{number}"
        self._lan = lan
        self._log = folder.with_suffix(".log")
        self._served: subprocess.Popen[str] | None = None

    def run(self, *words: str, expect: int | None = 0) -> Ran:
        """Runs a verb on this host."""
        ran = finish(self._start(*words, "--dir", str(self.mesh.path), "--json"))
        assert expect in (None, ran.status), f"mesh {' '.join(words)}: {ran.err or ran.out}"
        return ran

    def serve(self, *options: str) -> None:
        """Runs the host's peer until `stop`; returns once it is up."""
        words = ("serve", "--dir", str(self.mesh.path), "--host", self.address, *options)
        with self._log.open("a") as log:
            self._served = self._start(*words, stderr=log)
        assert self._served.stdout is not None
        card = self._served.stdout.readline()
        assert self.address in card, card or self._log.read_text()

    def stop(self) -> None:
        """Asks the peer to leave, and waits until it has."""
        if self._served is None:
            return
        self._served.terminate()
        try:
            self._served.communicate(timeout=20)
        except subprocess.TimeoutExpired:
            self._served.kill()
            self._served.communicate()
            raise
        assert self._served.returncode == 0, self._log.read_text()

    def kill(self) -> None:
        """SIGKILL, and waits until the peer is gone; `serve` starts it again."""
        self.mesh.kill(self.mesh.path.name)
        assert self._served is not None
        self._served.communicate()

    def exit_status(self) -> int:
        """Waits for a peer that ends by itself."""
        assert self._served is not None
        self._served.communicate(timeout=20)
        return self._served.returncode

    def lose(self) -> None:
        """SIGKILL, and its disk is gone: this host is no more."""
        self.kill()
        self._served = None
        shutil.rmtree(self.mesh.path)

    def pull_cable(self) -> None:
        """From now on nothing reaches this host, and it reaches nobody; nobody is told."""
        ip("-n", self._lan.name, "link", "set", self.port, "down")

    def plug_cable(self) -> None:
        """The cable is in again."""
        ip("-n", self._lan.name, "link", "set", self.port, "up")

    def drop(self, port: int) -> None:
        """From now on nobody gets an answer from that port, nor hears why, as behind a firewall."""
        ip("-n", self.namespace, "rule", "add", "ipproto", "tcp", "sport", str(port), "blackhole")

    def lose_packets_to(self, other: "Host") -> None:
        """From now on what this host sends to another one is lost, and neither sees an error."""
        lose_packets(self.namespace, other.address)

    def _start(self, *words: str, stderr: IO[str] | None = None) -> "subprocess.Popen[str]":
        environ = {"PYTHONPATH": os.environ.get("PYTHONPATH", str(ROOT))}
        return start_cli(*words, environ=environ, inside=self.namespace, stderr=stderr)


class Lan:
    """A namespace with a bridge, and the hosts on it.

    Attributes:
        name: the bridge's namespace; those of the hosts begin with it.
    """

    def __init__(self, folder: Path) -> None:
        self.name = f"mesh{os.getpid()}"
        self._folder = folder
        self.hosts: list[Host] = []

    def build(self) -> None:
        """Makes the bridge, and another one for the far side of a partition."""
        add_switch(self.name, "far")

    def add(self, name: str) -> Host:
        """A new host, its cable plugged in."""
        host = Host(self, len(self.hosts) + 1, self._folder / name)
        self.hosts.append(host)
        add_host(host.namespace, host.address, self.name, host.port)
        return host

    def add_beside(self, host: Host, name: str) -> Host:
        """Another peer on a host that is there, in a folder of its own; no host comes after it."""
        made = Host(self, self.hosts.index(host) + 1, self._folder / name)
        self.hosts.append(made)
        return made

    def split(self, *far: Host) -> None:
        """From now on these hosts hear each other, and the rest each other, and no more."""
        for host in self.hosts:
            bridge = "far" if host in far else BRIDGE
            ip("-n", self.name, "link", "set", host.port, "master", bridge)

    def remove(self) -> None:
        """Takes everything away again; cables go with their namespaces."""
        for host in self.hosts:
            with contextlib.suppress(AssertionError):
                ip("netns", "del", host.namespace)
        ip("netns", "del", self.name)


@contextlib.contextmanager
def lan(folder: Path) -> Iterator[Lan]:
    """A network, or a skipped test where this machine lets nobody make one."""
    if sys.platform != "linux" or shutil.which("ip") is None or shutil.which("nsenter") is None:
        pytest.skip(HINT.format(why="it needs Linux with ip and nsenter"))
    made = Lan(folder)
    try:
        made.build()
    except AssertionError as error:
        pytest.skip(HINT.format(why=error))
    try:
        yield made
    finally:
        made.remove()
