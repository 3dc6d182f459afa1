"""Three hosts of a release are upgraded one at a time under load, go back, and finalise."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from mesh import Client
from mesh.client import Refused
from mesh.local.exit_statuses import NEEDS_REPAIR
from protocols.versions import NEWEST_VERSION
from tests.compatibility.released.bank import BANK, Bank
from tests.compatibility.released.claims import CLAIMS, Claims
from tests.compatibility.released.flows import AGENT, EXPECTED, PATIENCE_S, Runs
from tests.compatibility.released.orders import ORDERS, Orders
from tests.compatibility.released.studies import STUDIES, Studies
from tests.compatibility.released.workshop import WORKSHOP, Workshop
from tests.support.processes import rig
from tests.support.processes.fleet import first_line
from tests.support.processes.rig import until
from tests.support.releases.release import (
    FIFTH,
    FOURTH,
    ROLLING,
    SEVENTH,
    SIXTH,
    THIRD,
    at_hand,
    mesh_folder,
    socket_of,
)
from tests.support.releases.rolling_work import result_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]
AGENTS = {THIRD: [BANK], FOURTH: [BANK, CLAIMS], FIFTH: [BANK, CLAIMS, STUDIES]}
AGENTS[SIXTH] = [*AGENTS[FIFTH], ORDERS]
AGENTS[SEVENTH] = [*AGENTS[SIXTH], WORKSHOP]
PANEL = str(rig.AGENTS / "panel.py")


class Host:
    def __init__(self, name, folder, release):
        self.name, self.folder, self.version = name, folder, release.at(folder)

    @property
    def address(self):
        return socket_of(self.folder, self.name)

    def status(self, *words):
        return self.version.mesh("upgrade", "status", *words).rows[0]

    def install(self, version_at, how="down"):
        self.version.stop(how)
        self.version = version_at(self.folder)
        self.version.mesh("up", "--detach")
        return self.status("--wait")


@pytest.fixture(params=ROLLING, ids=lambda release: release.commit)
def release(request):
    return request.param


@pytest.fixture
def hosts(release):
    agents = [f"--agents={each}" for each in AGENTS[release]]
    with ExitStack() as stack:
        made = [
            Host(name, stack.enter_context(mesh_folder()), release)
            for name in ("anna", "bert", "cleo")
        ]
        for host in made:
            if host is made[0]:
                host.version.mesh("init", "--name", host.name)
            else:
                token = made[0].version.mesh("invite", "--elector").rows[0]["token"]
                host.version.mesh("join", token, "--name", host.name)
            host.version.mesh("up", *agents, "--detach")
        until(lambda: len(made[0].status()["peers"]) == 3, "all to meet", PATIENCE_S)
        made[0].status("--wait")
        yield made


@contextmanager
def under_load(hosts, claims):
    """Pay at every host. Each payment must reach an actor and a subscriber once, and in order."""
    over = threading.Event()

    def work(host):
        count, books = 0, f"{host.name}-books"
        with Client(address=host.address) as client:
            while not over.wait(0.5):
                count += 1
                keyed = client.options(key=f"{host.name}-{count}", patience=PATIENCE_S)
                assert result_of(keyed.submit("pay", owner=host.name, amount=count)) == count
                if claims and count % 5 == 0:
                    claims.add(client, f"{host.name}-{count}")
            until(lambda: count in client.call("entries", owner=books), "the events", PATIENCE_S)
            assert client.call("entries", owner=books) == list(range(1, count + 1))[-1000:]

    with ThreadPoolExecutor(len(hosts)) as threads:
        loads = [threads.submit(work, host) for host in hosts]
        try:
            yield
        finally:
            over.set()
        for load in loads:
            load.result()


@contextmanager
def worker(version, token):
    with version.running("-m", "mesh.cli", "worker", token, "--agents", AGENT, "--json") as process:
        first_line(process)
        yield


def start_runs(host, logs):
    with Client(address=host.address) as client:
        until(lambda: "overdrawn" in str(client.ask("skills")), "the worker", PATIENCE_S)
    return Runs(host.version, host.address, host.folder / logs, EXPECTED)


def test_hosts_roll_forward_and_back_and_are_then_finalised(release, hosts):
    anna, bert, cleo = hosts
    older, newer = release.at(anna.folder), at_hand(anna.folder)
    token = older.mesh("invite", "--workers").rows[0]["token"]
    bank = Bank(older)
    claims = Claims(older) if CLAIMS in AGENTS[release] else None
    studies = Studies(older) if STUDIES in AGENTS[release] else None
    orders = Orders(older) if ORDERS in AGENTS[release] else None
    workshop = Workshop(older) if WORKSHOP in AGENTS[release] else None
    with under_load(hosts, claims):
        assert bert.install(at_hand)["state"] == "rolling"
        assert "anna" in bert.version.mesh("upgrade", "finalize", expect=1).err
        if studies:  # Electors of both releases decide it. It would close before the end.
            with Client(address=bert.address) as client:
                studies.finish_open_vote(client)
                if orders:
                    orders.finish_open_vote(client)
                if workshop:
                    workshop.finish_open_vote(client)
        cleo.install(at_hand, "kill -9")
        with worker(newer, token):
            runs = start_runs(bert, "mixed")
        assert anna.install(at_hand)["mesh_version"] == release.mesh_version

        for host in hosts:
            host.install(release.at)
        with worker(older, token):
            runs.finish_all(anna.address)
            runs = start_runs(anna, "older")

        for host in hosts:
            host.install(at_hand)
        until(lambda: anna.status()["state"] == "ready", "the news", PATIENCE_S)
        (final,) = newer.mesh("upgrade", "finalize").rows
        assert [row["mesh_version"] for row in final["peers"]] == [NEWEST_VERSION] * 3
        with worker(older, token):
            runs.finish_all(cleo.address)
            runs = start_runs(cleo, "finalised")
        bert.install(at_hand, "kill -9")
        with worker(newer, token):
            runs.finish_all(bert.address)

    with Client(address=bert.address) as client:
        bank.finish_runs(client)
        bank.finish_actor_and_topic(client)
        if claims:
            claims.finish(client)
        for check in Studies.CHECKS if studies else ():
            check(studies, client)
        if orders:
            orders.finish(client)
        if workshop:
            workshop.finish(client, newer)
    bank.check_tokens(cleo.address)
    anna.version.stop("down")
    (anna.folder / "mesh.toml").write_text(f"dir = {str(anna.folder / 'mesh')!r}")
    refused = older.run("-m", "mesh.cli", "serve", "--config", "mesh.toml")
    assert (refused.status, "newer release" in refused.err) == (NEEDS_REPAIR, True), refused.err


def test_open_votes_outlast_the_upgrade_and_later_ones_have_sources():
    with mesh_folder() as folder:
        old, new, hold = SIXTH.at(folder), at_hand(folder), folder / "hold"
        old.mesh("up", "--peers", "4", "--agents", PANEL, "--detach")
        earlier = old.mesh("decide", "verdict").rows[0]["certificate"]
        hold.touch()
        with old.running("-m", "mesh.cli", "decide", "verdict", f"hold={hold}", "--close", "10m"):
            until(lambda: len(list(folder.glob("hold-*"))) >= 4, "all voters", PATIENCE_S)
        old.stop("kill")
        new.mesh("up", "--detach")
        new.mesh("upgrade", "status", "--wait")
        with Client(address=socket_of(folder, "peer-1")) as client:
            with pytest.raises(Refused, match="mesh upgrade finalize"):
                client.decide("verdict", independent=True)
            new.mesh("upgrade", "finalize")
            hold.unlink()
            until(lambda: len(client.ask("certificates")) == 2, "the open vote", PATIENCE_S)
            (later := folder / "open.cert").write_bytes(
                client.ask("certificates")[0]["certificate"]
            )
            decision = client.decide("verdict", independent=True)
        assert (decision.status, len(decision.sources)) == ("certified", len(decision.votes))
        for file in (earlier, later):
            verified = new.mesh("verify", str(file)).rows[0]
            assert (verified["status"], verified["choice"]) == ("certified", "reject")
            assert "sources" not in verified
