"""The hosts of a run, what can happen to them, and the operator who looks after them.

The operator reads `mesh partitions` to know when it is safe to lose the next disk, as a person
would. That only paces the faults. If the mesh claims copies that it lacks, the checker finds lost
tasks.
"""

import json
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from tests.support.namespaces.network import add_switch
from tests.verification.torture.history import Event, Recorder
from tests.verification.torture.host import DRAIN_S, SWITCH, Host
from tests.verification.torture.sandbox import SCRATCH

SIZE = 5
COPIES = 3
PROCESS_S = 180.0
"""How long a process may take to start or end on a busy machine."""
LEAST_TRIES = 10
"""On a busy machine, a few slow commands must not use up the operator's patience."""
ISSUER_FILES = ("issuer.key", "issuer.credential")
SAFE = SCRATCH / "safe"
"""Where the operator keeps the root key and a copy of the issuer's."""
ROOT_KEY = SAFE / "root.key"


class Stuck(Exception):
    """The operator cannot go on, so further faults would be outside the guarantees."""


class Cluster:
    """Hosts on one switch.

    Attributes:
        hosts: all that there ever were, the founder first.
        patience_s: how long anybody waits for something that the mesh must do.
        release: what new hosts install; see `Host.release`.
    """

    runs_agents = True
    drain_s = DRAIN_S

    def __init__(
        self, run: Path, recorder: Recorder, patience_s: float, settings: list[str]
    ) -> None:
        self.hosts: list[Host] = []
        self.patience_s = patience_s
        self.release: dict[str, str] = {}
        self._run, self._recorder, self._settings = run, recorder, settings
        add_switch(SWITCH)

    def having(self, *states: str) -> list[Host]:
        return [host for host in self.hosts if host.state in states]

    @property
    def members(self) -> list[Host]:
        return self.having("up", "paused", "down")

    def note(self, what: str, hosts: Iterable[Host] = (), detail: str = "", **more: str) -> None:
        names = [host.name for host in hosts]
        self._recorder.write(Event(what, time.time(), names, detail, **more))

    # Joining and leaving.

    def found(self) -> None:
        """Founds the mesh, and returns as soon as the last peer says that it is up."""
        founder = self._add_host()
        self._insist(founder, "init", "--name", founder.name)
        SAFE.mkdir()
        shutil.move(founder.folder / "root.key", SAFE)
        for name in ISSUER_FILES:
            shutil.copy(founder.folder / name, SAFE)
        self.start([founder])
        self.grow()

    def grow(self, size: int = SIZE) -> None:
        """Adds new hosts until the cluster has its full size."""
        inviter, newcomers = self.having("up")[0], []
        while len(self.members) < size:
            token = json.loads(self._invite(inviter))["token"]
            newcomers.append(host := self._add_host())
            try:
                self._insist(host, "join", token, "--name", host.name)
            except Stuck:
                self._remove(host)
                raise
        self.start(newcomers)

    def _invite(self, inviter: Host) -> str:
        self._restore_issuer(inviter)
        return self._insist(inviter, "invite")

    def revoke(self, host: Host, at: Host, insist: bool = True) -> bool:
        """Runs `mesh revoke`, and returns whether the mesh agreed."""
        self._restore_issuer(at)
        words = ("revoke", host.id, "--root-key", str(ROOT_KEY))
        if insist:
            return bool(self._insist(at, *words))
        has_succeeded, said = self._command(at, *words)
        return has_succeeded or "known to have stored the revocation" in said  # It is in force.

    def retire(self, host: Host, insist: bool = True) -> None:
        """Drains a host and takes it away for good, unless the mesh refuses."""
        words = ("drain", host.name, "--wait", "--timeout", f"{self.patience_s:g}")
        if self._insist(host, *words) if insist else self._command(host, *words)[0]:
            self.stop([host])
            self.note("retire", [host])
            self._remove(host)
        else:
            self.stop([host])
            self.start([host])

    def wait_for_copies(self) -> None:
        """Waits until each peer says that all work is on enough hosts that are running."""
        for host in self.having("up"):
            self._wait(lambda host=host: self._missing_copies(host), host)
        self.note("replicated")

    def _missing_copies(self, host: Host) -> str:
        ran = host.run("partitions", timeout_s=PROCESS_S)
        if ran.returncode != 0:
            return f"`mesh partitions` failed: {ran.stderr.strip()}"
        running = {each.name for each in self.having("up")}
        for row in map(json.loads, ran.stdout.splitlines()):
            if not row["healthy"]:
                return f"partition {row['partition']} is not healthy: {row['why']}"
            if row["copies"] < COPIES or not running.issuperset(row["voters"]):
                return f"partition {row['partition']} has {row['copies']} copies on {row['voters']}"
        return ""

    def _add_host(self) -> Host:
        host = Host(self._run, len(self.hosts) + 1, self._settings, self.runs_agents, self.drain_s)
        host.release = self.release
        self.hosts.append(host)
        return host

    def _remove(self, host: Host) -> None:
        host.state = "gone"
        host.set_cable("down")
        host.kill_all()
        host.discard_disk()

    def _restore_issuer(self, host: Host) -> None:
        for name in ISSUER_FILES:
            if not (host.folder / name).exists():
                shutil.copy(SAFE / name, host.folder)
                subprocess.run(["sync", host.folder / name, host.folder], check=True)

    def _command(self, host: Host, *words: str) -> tuple[bool, str]:
        """Runs a command; returns whether it succeeded, and its output or its complaint."""
        ran = host.run(*words, timeout_s=self.patience_s + PROCESS_S)
        said = f"`mesh {words[0]}` ended with status {ran.returncode}. {ran.stderr[-500:]}".strip()
        self.note("command", [host], said)
        return (True, ran.stdout) if ran.returncode == 0 else (False, said)

    def _insist(self, host: Host, *words: str) -> str:
        """Repeats a command until it succeeds, and returns its output."""
        output = ""

        def complaint() -> str:
            nonlocal output
            has_succeeded, output = self._command(host, *words)
            return "" if has_succeeded else output

        self._wait(complaint, host)
        return output

    def _wait(self, complaint: Callable[[], str], host: Host) -> None:
        deadline, tries = time.monotonic() + self.patience_s, 0
        while why := complaint():
            tries += 1
            if time.monotonic() > deadline and tries >= LEAST_TRIES:
                self.note("stuck", [host], f"after {tries} tries, {why}")
                raise Stuck(why)
            time.sleep(2)

    # Processes.

    def start(self, hosts: list[Host]) -> None:
        for host in hosts:
            host.launch()
        failed = [host for host in hosts if not host.wait_until_up(PROCESS_S)]
        self.note("start", [host for host in hosts if host not in failed])
        for host in failed:
            self.note("did not start", [host], host.last_words())
            self._remove(host)
        if failed:
            raise Stuck(f"{failed[0].name} did not start: {failed[0].last_words()}")

    def restart_crashed(self) -> None:
        """Notes the peers that have ended by themselves, and starts all that are down."""
        self._mark_down([host for host in self.having("up") if host.process.poll() is not None])
        if down := self.having("down"):
            self.start(down)

    def kill(self, hosts: list[Host]) -> None:
        """Sends SIGKILL to the peers alone; their workers have to notice."""
        self._mark_down(hosts)
        self.note("kill", hosts)
        for host in hosts:
            host.process.kill()
        for host in hosts:
            host.process.wait()

    def stop(self, hosts: list[Host], gap_s: float = 0.0) -> None:
        """Sends SIGTERM to one peer after the other, and waits until all have ended."""
        running = []
        for host in hosts:
            running += self._mark_down([host])
            self.note("stop", [host])
            host.process.terminate()
            time.sleep(gap_s)
        for host in running:
            try:
                is_clean = host.process.wait(self.drain_s + PROCESS_S) == 0
            except subprocess.TimeoutExpired:
                is_clean = False
            if not is_clean:
                self.note("did not stop", [host], host.last_words())
                host.kill_all()

    def pause(self, host: Host, with_workers: bool) -> None:
        host.state = "paused"
        self.note("pause", [host], "with its workers" if with_workers else "")
        if with_workers:
            host.signal_all(signal.SIGSTOP)
        else:
            host.process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        for host in self.having("paused"):
            host.signal_all(signal.SIGCONT)
            host.state = "up"
            self.note("resume", [host])

    def _mark_down(self, hosts: list[Host]) -> list[Host]:
        """Returns those whose peer still runs, and notes the others as crashed."""
        running = []
        for host in hosts:
            host.state = "down"
            if host.process.poll() is None:
                running.append(host)
            else:
                self.note("crashed", [host], host.last_words())
        return running

    # The network.

    def cut(self, links: list[tuple[Host, Host]]) -> None:
        """Loses all packets from the first host of each pair to the second."""
        for sender, receiver in links:
            sender.lose_packets_to(receiver)
        self.note("cut", detail=" ".join(f"{one.name}>{other.name}" for one, other in links))

    def heal(self) -> None:
        for host in self.members:
            host.deliver_all_packets()
        self.note("heal")

    # Disks.

    def cut_power(self, hosts: list[Host]) -> None:
        """The hosts fall silent at once and lose what they had not synced. They stay down."""
        self._mark_down(hosts)
        # Frozen first, so that none can sync or say goodbye while the others are switched off.
        for host in hosts:
            host.signal_all(signal.SIGSTOP)
        for host in hosts:
            host.set_cable("down")
            host.kill_all()
            host.disk.cut_power()
        self.note("power cut", hosts)
        for host in hosts:
            host.disk.unmount()
            host.disk.mount()

    def power_on(self, hosts: list[Host]) -> None:
        for host in hosts:
            host.set_cable("up")
        self.start(hosts)

    def destroy(self, host: Host) -> None:
        """The host falls silent, and neither it nor its disk is ever seen again."""
        host.signal_all(signal.SIGSTOP)
        self._remove(host)
        self.note("destroy", [host])

    def shut_down(self) -> None:
        """Ends the run: kills all peers, and keeps their folders as evidence."""
        members = self.members
        for host in members:
            host.state = "gone"
            host.kill_all()
        for host in members:
            host.discard_disk()
