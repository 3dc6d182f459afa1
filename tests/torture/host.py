"""One host: a network namespace, a disk and a peer, driven through the public command line."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Literal

from tests.namespaces.network import INTERFACE, add_host, ip, lose_packets
from tests.torture.disk import Disk
from tests.torture.sandbox import SCRATCH

SWITCH = "switch"
PORTS = (7400, 7401)
DRAIN_S = 5
HOSTS_LIMIT = 254
"""The addresses of the subnet, none of which is used twice."""


class Host:
    """A machine of the cluster.

    Attributes:
        state: what was last done to it. A host that is "gone" never comes back.
        folder: its mesh folder, on its own disk.
        socket: the local socket of its peer, once that has started.
    """

    def __init__(self, run: Path, number: int, settings: list[str]) -> None:
        assert number <= HOSTS_LIMIT, "the subnet has no address left: make the run shorter"
        self.name = f"h{number}"
        self.address = f"10.88.0.{number}"
        self.state: Literal["down", "up", "paused", "gone"] = "down"
        self.id = self.socket = ""
        self.process: subprocess.Popen[bytes] | None = None
        self._evidence = run / "hosts" / self.name
        self._evidence.mkdir(parents=True)
        self._image = run / "disks" / f"{self.name}.img"
        self._card = SCRATCH / f"{self.name}.json"
        self.disk = Disk(self._image, SCRATCH / "disks" / self.name)
        self.folder = self.disk.path / "mesh"
        add_host(self.name, self.address, SWITCH, self._port)
        lines = [
            f'dir = "{self.folder}"',
            f"agents = [{json.dumps(str(run / 'agents.py'))}]",
            f"drain = {DRAIN_S}",
            *settings,
            f'[listen]\nhost = "{self.address}"\ndoor = {PORTS[0]}\ndata = {PORTS[1]}\n',
        ]
        (self._evidence / "mesh.toml").write_text("\n".join(lines))

    @property
    def _port(self) -> str:
        return f"to-{self.name}"

    # The command line.

    def run(self, *words: str, timeout_s: float) -> "subprocess.CompletedProcess[str]":
        """Runs a command of `mesh` with --json. One that hangs gets the status of a timeout."""
        command = self._command(*words, "--dir", str(self.folder), "--json")
        try:
            return subprocess.run(
                command, capture_output=True, text=True, timeout=timeout_s, check=False
            )
        except subprocess.TimeoutExpired:
            return subprocess.CompletedProcess(command, 4, "", f"no end after {timeout_s:g} s")

    def launch(self) -> None:
        command = self._command("serve", "--config", str(self._evidence / "mesh.toml"))
        with self._card.open("w") as out, (self._evidence / "stderr.log").open("a") as errors:
            self.process = subprocess.Popen(command, stdout=out, stderr=errors)

    def wait_until_up(self, timeout_s: float) -> bool:
        """Waits for the line that `mesh serve` prints once its peer is up."""
        deadline = time.monotonic() + timeout_s
        while not self._card.read_text().endswith("\n"):
            if self.process.poll() is not None or time.monotonic() > deadline:
                return False
            time.sleep(0.02)
        (peer,) = json.loads((self.folder / "mesh.json").read_text())["peers"]
        self.id, self.socket, self.state = peer["id"], peer["socket"], "up"
        return True

    def last_words(self) -> str:
        """The exit status of its peer, and the end of what that wrote."""
        written = (self._evidence / "stderr.log").read_text(errors="replace")
        return f"exit status {self.process.poll()}; {written[-400:].strip()}"

    def _command(self, *words: str) -> list[str]:
        return ["nsenter", f"--net={self._namespace}", sys.executable, "-m", "mesh.cli", *words]

    # Processes.

    @property
    def _namespace(self) -> Path:
        return Path("/run/netns") / self.name

    def signal_all(self, number: signal.Signals) -> bool:
        """Signals the peer and all its workers; returns whether there were any."""
        found, namespace = False, self._namespace.stat()
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):
                if os.path.samestat((process / "ns" / "net").stat(), namespace):
                    os.kill(int(process.name), number)
                    found = True
        return found

    def kill_all(self) -> None:
        while self.signal_all(signal.SIGKILL):
            time.sleep(0.01)
        if self.process is not None:
            self.process.wait()

    # The network.

    def set_cable(self, state: Literal["up", "down"]) -> None:
        ip("-n", SWITCH, "link", "set", self._port, state)

    def lose_packets_to(self, other: "Host") -> None:
        lose_packets(self.name, other.address)

    def deliver_all_packets(self) -> None:
        ip("-n", self.name, "neighbour", "flush", "dev", INTERFACE, "nud", "all")

    def set_firewall(self, action: Literal["add", "del"]) -> None:
        """Behind the firewall, the host can connect to others, and they cannot connect to it."""
        for port in PORTS:
            ip("-n", self.name, "rule", action, "ipproto", "tcp", "sport", str(port), "blackhole")

    # The disk.

    def discard_disk(self) -> None:
        """Copies its mesh folder into the run's folder as evidence, and deletes the disk."""
        if self.folder.exists():
            shutil.copytree(self.folder, self._evidence / "mesh")
        self.disk.unmount()
        self._image.unlink()
