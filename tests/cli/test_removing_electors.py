"""`mesh remove` takes an elector off the list of electors."""

from types import SimpleNamespace

from mesh.cli import electors, remove
from protocols.identity import text_id

IDS = [text_id(bytes([number]) * 32) for number in range(4)]


def test_a_removal_waits_for_electors_that_are_slow_to_commit(monkeypatch, capsys):
    slept = []

    def ask_peer(entry, verb, arguments):
        if verb == "peers":
            return [{"id": each, "state": "alive"} for each in IDS[:3]]
        is_committed = sum(slept) > 2 * electors.TAKE_OFF_S
        return {"epoch": int(is_committed), "electors": IDS[: 4 - is_committed], "quorum": 3}

    clock = SimpleNamespace(monotonic=lambda: sum(slept), sleep=slept.append)
    monkeypatch.setattr(electors, "time", clock)
    monkeypatch.setattr(electors, "ask_peer", ask_peer)
    monkeypatch.setattr(remove, "ask_peer", ask_peer)
    monkeypatch.setattr("mesh.storage.electorate.present_root", lambda *_: None)
    monkeypatch.setattr("protocols.voting.electorate.make_bundle", lambda *_: b"")
    leaving = SimpleNamespace(name="peer-4", id=IDS[3])
    remove._leave_electorate(None, leaving, None, ["peer-1"])  # noqa: SLF001
    assert "peer-4 was an elector, which leaves 3" in capsys.readouterr().err
