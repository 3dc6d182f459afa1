"""Three hosts with a real peer each are upgraded and reloaded, as the manual describes it."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from mesh.runtime.installed import installed_version
from protocols.versions import NEWEST_VERSION
from tests.support.processes.rig import STARTING_S, LocalMesh, finish, start_cli, until
from tests.support.releases.next_release import (
    NEXT_RELEASE,
    NEXT_VERSION,
    has_new_record,
    make_next_release,
)
from tests.support.releases.rolling_work import SOURCE, result_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]

THIS = {}


class Host(LocalMesh):
    def __init__(self, base, name):
        super().__init__(base / name / "state")
        self.name, self.release, self.process = name, THIS, None
        self.place = self.path / "peers" / name
        self.source = base / name / "shop.py"
        self.source.parent.mkdir()
        self.source.write_text(SOURCE)
        self.config = base / name / "mesh.toml"
        self.config.write_text(f"dir = {str(self.path)!r}\nagents = [{str(self.source)!r}]")

    def run(self, *words, expect=0):
        started = start_cli(*words, "--dir", str(self.path), "--json", environ=self.release)
        ran = finish(started, 2 * STARTING_S)
        assert expect in (None, ran.status), ran.err or ran.out
        return ran

    def stop(self):
        if self.process is not None:
            self.process.terminate()
            finish(self.process, STARTING_S)
            self.process = None

    def start(self, release):
        self.stop()
        self.release, log = release, self.path / "serve.log"
        words = "serve", "--config", str(self.config)
        with log.open("a") as stderr:
            self.process = start_cli(*words, environ=release, stderr=stderr)
        assert self.process.stdout.readline(), log.read_text()

    def install(self, release):
        self.start(release)
        return self.run("upgrade", "status", "--wait").row

    def doctor(self, check):
        return [row for row in self.run("doctor", expect=None).rows if row["check"] == check]

    def shown(self, key):
        return [row[key] for row in sorted(self.run("peers").rows, key=lambda row: row["name"])]

    def price(self):
        with self.client() as client:
            return client.options(to=self.name).call("price", n=1)


@pytest.fixture(scope="module")
def newer(tmp_path_factory):
    return make_next_release(tmp_path_factory.mktemp("next"))


@pytest.fixture
def hosts(tmp_path):
    made = [Host(tmp_path, name) for name in ("anna", "bert", "cleo")]
    with ExitStack() as stack:
        for host in made:
            words = ["init"] if host is made[0] else ["join", made[0].run("invite").row["token"]]
            host.run(*words, "--name", host.name)
            stack.callback(host.stop)
            host.start(THIS)
        until(lambda: made[0].status("anna").get("alive") == 3, "all to meet")
        made[0].run("upgrade", "status", "--wait")
        yield made


@contextmanager
def under_load(hosts):
    """Call workflows and skills at every host, also while it restarts. None of them may fail."""
    over = threading.Event()

    def work(host):
        count = 0
        with host.client() as client:
            while not over.is_set():
                count += 1
                patient = client.options(patience=STARTING_S)
                keyed = patient.options(key=f"{host.name}-{count}")
                handles = keyed.submit("order", n=count), patient.submit("price", n=count)
                assert list(map(result_of, handles)) == [2 * count] * 2
                time.sleep(0.05)
        return count

    with ThreadPoolExecutor(len(hosts)) as threads:
        loads = [threads.submit(work, host) for host in hosts]
        try:
            yield
        finally:
            over.set()
        assert all(load.result() for load in loads)


def test_hosts_are_upgraded_under_load_and_can_go_back_until_that_is_finalised(hosts, newer):
    anna, bert, cleo = hosts
    # After its restart, this host has only the skills of the others to offer to its client.
    cleo.config.write_text(f"dir = {str(cleo.path)!r}\nagents = []")
    with under_load(hosts):
        assert bert.install(newer)["state"] == "rolling"
        assert anna.shown("release") == [installed_version(), NEXT_RELEASE, installed_version()]
        assert anna.doctor("version")[0]["level"] == "warning"
        cleo.install(newer)
        assert anna.install(newer)["mesh_version"] == NEWEST_VERSION
        bert.install(THIS)
        assert "bert runs" in anna.run("upgrade", "finalize", "--without", "bert", expect=1).err
        bert.install(newer)
        until(lambda: cleo.run("upgrade", "status").row["state"] == "ready", "the news")
        assert not any(has_new_record(host.place) for host in hosts)
        final = cleo.run("upgrade", "finalize").row
        assert [row["mesh_version"] for row in final["peers"]] == [NEXT_VERSION] * 3
        until(lambda: has_new_record(bert.place), "the new message to cause the new record")
        assert anna.run("upgrade", "finalize").row["state"] == "finalized"

    bert.stop()
    before = {file: file.read_bytes() for file in bert.place.glob("*.db")}
    refused = finish(start_cli("serve", "--config", str(bert.config)), STARTING_S)
    assert refused.status == 78
    assert "install the newer release again" in refused.err
    assert before == {file: file.read_bytes() for file in before}
    assert bert.install(newer)["mesh_version"] == NEXT_VERSION


def test_a_host_that_missed_the_upgrade_returns_only_with_the_new_release(hosts, newer):
    anna, bert, cleo = hosts
    bert.install(newer)
    cleo.stop()
    anna.start(newer)
    until(lambda: anna.state_of("bert", "anna") == "alive", "them to meet")
    assert anna.run("call", "order", "n:=1").row["result"] == 2
    assert "do not stop" in anna.run("upgrade", "status", "--wait", "--timeout=0", expect=None).err
    assert "cleo does not answer" in anna.run("upgrade", "finalize", expect=1).err
    assert "no peer is called" in anna.run("upgrade", "finalize", "--without", "x", expect=1).err
    anna.run("upgrade", "finalize", "--without", "cleo")

    cleo.start(THIS)
    until(lambda: "was finalised" in str(cleo.doctor("member")), "the reason", STARTING_S)
    assert anna.state_of("cleo", "anna") != "alive"
    assert cleo.install(newer)["mesh_version"] == NEXT_VERSION
    assert cleo.run("call", "order", "n:=2").row["result"] == 4


def test_a_reload_rolls_over_all_hosts_and_stops_at_the_first_that_fails(hosts):
    anna, bert, cleo = hosts
    until(lambda: len(set(anna.shown("agents_digest"))) == 1, "equal digests")
    first = anna.shown("agents_digest")[0]
    changed = SOURCE.replace("n * 2", "n * 3")
    for host in hosts:
        host.source.write_text("not Python at all" if host is bert else changed)
    assert anna.shown("agents_digest") == [first] * 3

    ran = anna.run("reload", "--everywhere", expect=1)
    assert [(row["peer"], row["replaced"]) for row in ran.rows] == [("anna", True), ("bert", False)]
    assert "Not tried: cleo" in ran.err
    assert [host.price() for host in hosts] == [3, 2, 2]
    assert anna.doctor("code")[0]["level"] == "warning"

    bert.source.write_text(f"{changed}\n@agent.health\ndef health():\n    return False\n")
    assert "cannot work" in anna.run("reload", "--everywhere", expect=1).err
    assert cleo.price() == 2

    bert.source.write_text(changed)
    assert len(cleo.run("reload", "--everywhere").rows) == 3
    assert [host.price() for host in hosts] == [3, 3, 3]
    until(lambda: anna.doctor("code")[0]["level"] == "ok", "equal digests")

    bert.kill("bert")
    until(lambda: anna.state_of("bert", "anna") == "dead", "the loss to be noticed")
    assert "except bert" in anna.run("reload", "--everywhere", expect=1).err
