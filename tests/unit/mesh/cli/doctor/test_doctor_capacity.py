"""What `mesh doctor` says about slots and processor time."""

import pytest

from mesh.cli.doctor import capacity
from mesh.cli.doctor.peers import Seen

FULL = {"full_skills": {"ask": 2}}


@pytest.mark.parametrize(
    ("status", "cores", "age_s", "warns"),
    [(FULL, 0.02, 9, True), (FULL, 0.9, 9, False), (FULL, 0.02, 0.1, False), ({}, 0.02, 9, False)],
)
def test_only_an_old_queue_at_full_idle_hosts_is_reported(monkeypatch, status, cores, age_s, warns):
    monkeypatch.setattr(capacity, "cores_used", lambda peers: {"a": cores})
    backlog = [{"skill": "ask", "queued": 30, "oldest_seconds": age_s}]
    found = capacity.short_of_slots([Seen("a", "", "", 1, status=status)], backlog)
    assert [(each.check, each.subject) for each in found] == [("slots", "ask")] * warns


def test_a_starved_peer_is_reported():
    peers = [Seen(name, "", "", 1, status={"starved": name == "b"}) for name in "ab"]
    assert [each.subject for each in capacity.starved(peers)] == ["b"]
