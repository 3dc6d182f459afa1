"""An early deletion reaches every peer's doctor and its own peer's metrics, for a day."""

from types import SimpleNamespace

import trio
import trio.testing

from mesh.cli.doctor import troubles
from mesh.runtime.early_deletions import LOOK_S, REPORTED_S, EarlyDeletions
from mesh.telemetry.health_metrics import of_peer
from protocols.tasks.events import DeletedEarly


def test_deletions_add_up_and_are_reported_for_a_day(monkeypatch):
    monkeypatch.setattr("mesh.runtime.early_deletions.next_tick", trio.sleep)
    noted = []
    deletions = EarlyDeletions(SimpleNamespace(submit=noted.append, flush=lambda: None))

    async def days():
        for seconds in (REPORTED_S - LOOK_S, REPORTED_S + 2 * LOOK_S):
            deletions.notify(DeletedEarly(0, 3, 1, "bert", "quota"))
            with trio.move_on_after(seconds):
                await deletions.run()

    trio.run(days, clock=trio.testing.MockClock(autojump_threshold=0))
    _, both, ended = noted
    assert (ended.kind, ended.detail) == ("deleted-early", "")
    status = {"troubles": [{"name": "anna", "id": "a", "kind": both.kind, "detail": both.detail}]}
    (finding,) = troubles.look([SimpleNamespace(status=status)] * 2)
    assert (finding.check, finding.subject) == ("deleted-early", "anna")
    assert "6 ended runs" in finding.found
    assert "quota of bert was nearly used up; 2 of them" in finding.found
    sample = "mesh_peer_trouble", {"kind": "deleted-early"}, 1
    assert [sample in of_peer(status | {"id": each}, {}, {}) for each in "ab"] == [True, False]
