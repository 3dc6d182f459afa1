"""`mesh remove` takes an elector off the list of electors."""

from types import SimpleNamespace

import pytest

from mesh.cli.cluster import drain_and_remove, electors
from mesh.local.ipc.one_shot_request import QuestionRefused
from protocols.errors import ConfigurationError
from protocols.identity import text_id

IDS = [text_id(bytes([number]) * 32) for number in range(4)]
STAYING = SimpleNamespace(name="peer-1", socket="unused")


def test_a_removal_waits_for_electors_that_are_slow_to_commit(monkeypatch, capsys):
    slept = []

    def ask(socket, verb, arguments, timeout_s):
        if verb == "peers":
            return [{"id": each, "state": "alive"} for each in IDS[:3]]
        is_committed = sum(slept) > 2 * electors.TAKE_OFF_S
        return {"epoch": int(is_committed), "electors": IDS[: 4 - is_committed], "quorum": 3}

    clock = SimpleNamespace(monotonic=lambda: sum(slept), sleep=slept.append)
    monkeypatch.setattr(electors, "time", clock)
    monkeypatch.setattr("mesh.local.ipc.one_shot_request.ask", ask)
    monkeypatch.setattr("mesh.storage.electorate.present_root", lambda *_: None)
    monkeypatch.setattr("protocols.voting.electorate.make_bundle", lambda *_: b"")
    leaving = SimpleNamespace(name="peer-4", id=IDS[3])
    drain_and_remove._leave_electorate(None, leaving, None, [STAYING])  # noqa: SLF001
    assert "peer-4 was an elector, which leaves 3" in capsys.readouterr().err


@pytest.mark.parametrize("looks", [1, 2])
def test_a_removal_accepts_that_an_earlier_proposal_is_committed_meanwhile(monkeypatch, looks):
    """`mesh revoke` stops waiting for its proposal, which may be committed at any later moment."""
    asked = []

    def ask(socket, verb, arguments, timeout_s):
        asked.append(verb)
        if verb == "peers":
            return [{"id": each, "state": "alive"} for each in IDS[:3]]
        if verb == "propose-electorate":
            assert looks == 2, "it proposed the list that it had just read"
            raise QuestionRefused("the mesh is already at epoch 1")
        is_committed = asked.count(verb) > looks
        return {"epoch": int(is_committed), "electors": IDS[: 4 - is_committed], "quorum": 3}

    monkeypatch.setattr("mesh.local.ipc.one_shot_request.ask", ask)
    monkeypatch.setattr("mesh.storage.electorate.present_root", lambda *_: None)
    monkeypatch.setattr("protocols.voting.electorate.make_bundle", lambda *_: b"")
    leaving = SimpleNamespace(name="peer-4", id=IDS[3])
    drain_and_remove._leave_electorate(None, leaving, None, [STAYING])  # noqa: SLF001


@pytest.mark.parametrize("has_key", [True, False])
def test_a_refused_removal_asks_for_the_root_key_only_if_it_is_missing(
    monkeypatch, capsys, has_key
):
    def ask(socket, verb, arguments, timeout_s):
        if verb == "peers":
            return [{"id": each, "state": "alive"} for each in IDS[:2]]
        return {"epoch": 0, "electors": IDS[:2], "quorum": 2}

    def present_root(*_):
        if not has_key:
            raise ConfigurationError("root.key is missing")

    monkeypatch.setattr("mesh.local.ipc.one_shot_request.ask", ask)
    monkeypatch.setattr("mesh.storage.electorate.present_root", present_root)
    leaving = SimpleNamespace(name="peer-2", id=IDS[1])
    with pytest.raises(SystemExit) as end:
        drain_and_remove._leave_electorate(None, leaving, None, [STAYING])  # noqa: SLF001
    told = capsys.readouterr().err
    assert end.value.code == 1
    assert ("--root-key" in told) != has_key
    assert ("`mesh electors remove " in told) == has_key
