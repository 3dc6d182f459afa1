"""A mesh of 24 peers of the last release is upgraded under load and faults, and then forwards."""

import json
import statistics
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from mesh import Client
from mesh.local.ipc.one_shot_request import ask
from protocols.versions import NEWEST_VERSION
from tests.compatibility.released.work.flows import PATIENCE_S
from tests.support.processes.rig import until
from tests.support.releases.release import LATEST, PROGRAMS, at_hand, mesh_folder, socket_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]
NAMES = [f"peer-{number}" for number in range(1, 25)]
GROUPS = [NAMES[first::6] for first in range(6)]
"""Each has at most two of the seven electors. It may have the majority of a partition."""
AGENTS = [f"--agents={PROGRAMS / name}" for name in ("bank.py", "claims.py")]
LINKS_CLOSE_S = 180


class Upgrade:
    """The mesh's folder, and what its peers have acknowledged."""

    def __init__(self, folder):
        self.folder, self.older, self.newer = folder, LATEST.at(folder), at_hand(folder)
        self.written, self.claims = {}, []

    def client(self, name):
        return Client(address=socket_of(self.folder, name))

    def status(self, name):
        return ask(Path(socket_of(self.folder, name)), "status", timeout_s=PATIENCE_S)

    def kill(self, names):
        for name in names:
            self.newer.kill(name, self.status(name)["pid"])

    def use(self, name):
        """Write and vote at a peer."""
        key = f"written/{len(self.written)}"
        with self.client(name) as client:
            client.board.put(key, name)
            self.written[key] = name
            decision = client.decide("is_covered", {"amount": len(self.written)})
        assert (decision.choice, decision.is_certified) == ("Pay.", True)

    def await_writes(self, names=NAMES):
        for name in names:
            with self.client(name) as client:

                def has_all(client=client):
                    return {it.key: it.value for it in client.board.ls("written/")} == self.written

                until(has_all, f"the writes to reach {name}", PATIENCE_S)

    def await_payment(self):
        paid = self.folder / "paid"
        before = paid.stat().st_size if paid.exists() else 0
        until(lambda: paid.exists() and paid.stat().st_size > before + 1, "a payment", PATIENCE_S)

    @contextmanager
    def under_load(self):
        """Run `programs/pay.py` with a client of each release. It checks its own payments."""
        with ExitStack() as stack:
            clients = [
                stack.enter_context(version.running(PROGRAMS / "pay.py", name))
                for version, name in ((self.older, "older"), (self.newer, "newer"))
            ]
            self.await_payment()
            yield
            self.await_payment()
            (self.folder / "over").touch()
            for client in clients:
                assert client.wait(3 * PATIENCE_S) == 0
                self.claims += json.loads(client.stdout.read())

    def check_claims(self, name):
        expected = {f"done/{claim}": ["assess 700", "paid by dear"] for claim in self.claims}
        with self.client(name) as client:

            def done():
                return {each.key: each.value for each in client.board.ls("done/")}

            until(lambda: sum(map(len, done().values())) >= 2 * len(expected), "claims", PATIENCE_S)
            assert done() == expected


def roll(mesh):
    """Half of the groups are stopped and half are killed, and one goes back for a while."""
    for number, group in enumerate(GROUPS):
        mesh.use(group[-1])
        if number % 2:
            mesh.kill(group)
        else:
            mesh.older.mesh("down", *group)
        mesh.use(GROUPS[number - 1][-1])
        mesh.newer.mesh("up", "--detach")
        if number == 2:
            assert "peer-4" in mesh.newer.mesh("upgrade", "finalize", expect=1).err
            mesh.kill(group)
            mesh.older.mesh("up", "--detach")
            mesh.use(group[-1])
            mesh.await_writes()
            mesh.newer.mesh("down", *group)
            mesh.newer.mesh("up", "--detach")
        mesh.await_payment()


def finalise(mesh):
    """One peer is down and one is frozen meanwhile, and others are killed just after it."""
    down, frozen = "peer-20", "peer-21"
    mesh.use(down)
    mesh.kill([down])
    mesh.newer.mesh("pause", frozen)
    mesh.newer.mesh("upgrade", "finalize", "--without", down, "--without", frozen)
    mesh.kill(["peer-1", "peer-12"])
    mesh.use("peer-23")
    mesh.await_writes(["peer-2", "peer-15", "peer-24"])
    mesh.newer.mesh("resume", frozen)
    mesh.newer.mesh("up", "--detach")
    for name in (down, frozen):
        mesh.use(name)


def test_an_upgraded_large_mesh_loses_nothing_and_ends_with_few_links():
    with mesh_folder() as folder:
        mesh = Upgrade(folder)
        mesh.older.mesh("up", "--peers", str(len(NAMES)), "--electors", "7", *AGENTS, "--detach")
        with mesh.under_load():
            roll(mesh)
            finalise(mesh)
        mesh.await_writes()
        mesh.check_claims("peer-22")
        assert {mesh.status(name)["mesh_version"] for name in NAMES} == {NEWEST_VERSION}

        def has_few_links():
            links = [mesh.status(name)["links"]["open"] for name in NAMES]
            return statistics.median(links) < len(NAMES) - 4

        until(has_few_links, "the links to other members than neighbours to close", LINKS_CLOSE_S)
        findings = mesh.newer.mesh("doctor", expect=None).rows
        assert [it for it in findings if it["level"] == "problem" or "blamed" in it["found"]] == []
        assert [it["level"] for it in findings if it["check"] == "checksums"] == ["ok"]
        logs = {name: (folder / "mesh/peers" / name / "peer.log").read_text() for name in NAMES}
        failed = [f"{name}: {log}" for name, log in logs.items() if "Traceback" in log]
        assert not failed, "\n".join(failed)
