"""Hosts of the last release are upgraded one at a time under load, go back, and finalise."""

import json
from contextlib import ExitStack, contextmanager

import pytest

from mesh import Client
from mesh.local.exit_statuses import NEEDS_REPAIR
from protocols.versions import NEWEST_VERSION
from tests.compatibility.released.forms import check_replicas, found_mesh
from tests.compatibility.released.work.claims import Claims
from tests.compatibility.released.work.contents import Contents
from tests.compatibility.released.work.flows import AGENT, PATIENCE_S, Runs
from tests.compatibility.released.work.in_flight import InFlight
from tests.compatibility.released.work.keeper import Keeper
from tests.compatibility.released.work.orders import Orders
from tests.compatibility.released.work.studies import Studies
from tests.compatibility.released.work.whole import Work, agents_of, parts_of
from tests.compatibility.released.work.workshop import Workshop
from tests.support.processes.fleet import first_line
from tests.support.processes.rig import until
from tests.support.releases.release import LATEST, PROGRAMS, at_hand, mesh_folder

pytestmark = [pytest.mark.slow, pytest.mark.processes]
AT_PEERS = [part for part in parts_of(LATEST) if part is not InFlight]
"""The runs of `InFlight` are left to workers."""


class Host:
    def __init__(self, name, folder):
        self.name, self.folder, self.version = name, folder, LATEST.at(folder)

    def client(self):
        return Client(dir=self.folder / "mesh")

    def status(self, *words):
        return self.version.mesh("upgrade", "status", *words).rows[0]

    def install(self, version_at, how="down"):
        self.version.stop(how)
        self.version = version_at(self.folder)
        self.version.mesh("up", "--detach")
        return self.status("--wait")

    def start_runs(self, logs):
        """Start them with the release's client."""
        with self.client() as client:
            until(lambda: "overdrawn" in str(client.ask("skills")), "the worker", PATIENCE_S)
        return Runs(LATEST.at(self.folder), logs)

    def finish(self, runs):
        with self.client() as client:
            runs.finish_all(client)

    def await_payment(self):
        """Wait until the client at this host has begun and ended another payment."""
        paid = self.folder / "paid"
        before = paid.stat().st_size if paid.exists() else 0
        until(lambda: paid.exists() and paid.stat().st_size > before + 1, "a payment", PATIENCE_S)


@pytest.fixture
def hosts():
    with ExitStack() as stack:
        made = [Host(it, stack.enter_context(mesh_folder())) for it in ("anna", "bert", "cleo")]
        found_mesh({host.name: host.version for host in made}, agents_of(AT_PEERS), LATEST)
        made[0].status("--wait")
        yield made


@contextmanager
def under_load(hosts, claims):
    """Run `programs/pay.py` at every host. All but one of these clients are the release's."""
    with ExitStack() as stack:
        clients = [
            stack.enter_context(version_at(host.folder).running(PROGRAMS / "pay.py", host.name))
            for host, version_at in zip(hosts, (LATEST.at, LATEST.at, at_hand), strict=True)
        ]
        for host in hosts:
            host.await_payment()
        yield
        for host, client in zip(hosts, clients, strict=True):
            assert client.poll() is None, f"the client at {host.name} has failed"
            host.await_payment()
            (host.folder / "over").touch()
        for client in clients:
            assert client.wait(2 * PATIENCE_S) == 0
            for name in json.loads(client.stdout.read()):
                claims.expect(name)


@contextmanager
def worker(version, token):
    with version.running("-m", "mesh.cli", "worker", token, "--agents", AGENT, "--json") as process:
        first_line(process)
        yield
        assert process.poll() is None, "the worker has stopped"


def test_hosts_roll_forward_and_back_and_are_then_finalised(hosts):
    anna, bert, cleo = hosts
    older, newer = LATEST.at(anna.folder), at_hand(anna.folder)
    token = older.mesh("invite", "--workers", "--skills", "*").rows[0]["token"]
    work = Work(older, AT_PEERS)
    with under_load(hosts, work[Claims]):
        assert bert.install(at_hand)["state"] == "rolling"
        assert "anna" in bert.version.mesh("upgrade", "finalize", expect=1).err
        with bert.client() as client:  # Electors of both releases decide the open votes.
            for part in (Studies, Orders, Workshop):
                work[part].finish_open_vote(client)
            work[Keeper].finish_open_vote(client, bert.version)
        cleo.install(at_hand, "kill -9")
        with worker(newer, token):
            runs = bert.start_runs("mixed")
        assert anna.install(at_hand)["mesh_version"] == LATEST.mesh_version

        for host in hosts:
            host.install(LATEST.at)
        with worker(older, token):
            anna.finish(runs)
            runs = anna.start_runs("older")
            for host in hosts:
                host.install(at_hand)
            until(lambda: anna.status()["state"] == "ready", "the news", PATIENCE_S)
            (final,) = newer.mesh("upgrade", "finalize").rows
            assert [row["mesh_version"] for row in final["peers"]] == [NEWEST_VERSION] * 3
            cleo.finish(runs)
            runs = cleo.start_runs("finalised")
        bert.install(at_hand, "kill -9")
        with worker(newer, token):
            bert.finish(runs)

    with anna.client() as client:
        work.finish(client, newer)
    check_replicas(newer)
    anna.version.stop("down")
    (anna.folder / "mesh.toml").write_text(f"dir = {str(anna.folder / 'mesh')!r}")
    refused = older.run("-m", "mesh.cli", "serve", "--config", "mesh.toml")
    assert (refused.status, "newer release" in refused.err) == (NEEDS_REPAIR, True), refused.err


def test_the_release_finishes_all_that_todays_code_has_begun_before_finalising():
    with mesh_folder() as folder:
        older, newer = LATEST.at(folder), at_hand(folder)
        older.mesh("init", "--name", "peer-1")
        newer.mesh("up", *agents_of(parts_of(LATEST)), "--detach")
        work = Work(newer, parts_of(LATEST))
        contents = Contents(newer, work[Keeper].left)
        newer.stop("kill -9")
        work[InFlight].let_interrupted_steps_end()
        older.mesh("up", "--detach")
        assert (
            older.mesh("upgrade", "status", "--wait").rows[0]["mesh_version"] == LATEST.mesh_version
        )
        assert contents.differences(older) == []
        with Client(dir=folder / "mesh") as client:
            work.finish(client, older)
