"""A start is awaited for as long as it advances, with few questions."""

from collections import Counter
from types import SimpleNamespace

import pytest

from mesh.local.requests import statuses
from mesh.runtime.process import converging, launcher

PEERS, PATIENCE_S = 12, 5.0


class Start:
    """Peers that know `known(name, seconds)` members, in virtual time."""

    def __init__(self, folder, monkeypatch):
        self.folder, self.now, self.asked, self.said = folder, 0.0, Counter(), []
        self.names = [entry.name for entry in folder.peers()]
        self.skills = lambda name: []
        clock = SimpleNamespace(monotonic=lambda: self.now, sleep=self._sleep)
        monkeypatch.setattr(converging, "time", clock)
        monkeypatch.setattr(statuses, "ask", self._answer)
        monkeypatch.setattr(converging, "running", lambda _: dict.fromkeys(self.names, 0))
        monkeypatch.setattr(converging, "is_paused", lambda pid: False)
        monkeypatch.setattr(converging, "_replication", lambda *_: [])

    def wait(self, known):
        self._known = known
        return converging.wait_converged(self.folder, PATIENCE_S, self.said.append, self.names)

    def _sleep(self, seconds):
        self.now += 10 * seconds

    def _answer(self, socket, verb, arguments, timeout_s):
        name, is_listed = socket.stem, arguments["members"] == "all"
        self.asked[arguments["members"]] += 1
        skills = self.skills(name)
        members = [{"id": it, "name": it, "skills": skills} for it in self.names * is_listed]
        alive = min(PEERS, self._known(name, self.now))
        own = {"id": name, "state": "alive", "ready": True, "agents": [], "skills": []}
        return own | {"alive": alive, "view": f"{alive} {skills}", "members": members}


@pytest.fixture
def start(tmp_path, monkeypatch):
    return Start(launcher.prepare(tmp_path / "mesh", PEERS, []), monkeypatch)


def test_a_slow_start_is_awaited_while_any_peer_learns(start):
    def known(name, now):
        return 1 + int(now / 2) if name == "peer-5" else 1 if now < 22 else PEERS

    found = start.wait(known)
    assert found.converged
    assert start.now > 4 * PATIENCE_S
    assert list(found.statuses) == start.names
    assert (
        start.said[0] == "0 of 12 peers know all members; waiting for peer-1 to see all (1 of 12)"
    )


def test_a_start_that_only_goes_back_and_forth_is_given_up(start):
    found = start.wait(lambda name, now: 5 + int(now) % 3 if name == "peer-7" else PEERS)
    assert not found.converged
    assert found.waiting_for.startswith("peer-7 to see all")
    assert start.now < 2 * PATIENCE_S


def test_ready_peers_are_left_alone_and_equal_members_are_listed_once(start):
    assert start.wait(lambda name, now: 1 if name == "peer-9" and now < 4 else PEERS).converged
    assert start.asked == {"none": 2 * PEERS + len(start.said), "all": 1}


def test_a_peer_with_another_view_of_the_skills_is_awaited(start):
    start.skills = lambda name: ["old"] * (name == "peer-11")
    found = start.wait(lambda *_: PEERS)
    assert found.waiting_for == "peer-11 to learn the skills of peer-1"
