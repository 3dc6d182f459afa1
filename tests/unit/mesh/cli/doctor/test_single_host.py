"""What `mesh doctor` and `mesh electors recover` say about the loss of a host."""

from types import SimpleNamespace

import pytest

from mesh.cli.cluster import electors
from mesh.cli.doctor.hosts import findings, hosts_of
from protocols.errors import ConfigurationError


@pytest.mark.parametrize(
    ("addresses", "voting", "issuers", "warnings"),
    [
        ("111", "a", "a", set()),
        ("123", "a", "a", {"electors", "issuers"}),
        ("123", "ab", "ab", {"electors"}),
        ("123", "abc", "", {"issuers"}),
        ("123", "abc", "bc", set()),
        ("113", "abc", "ab", {"electors", "issuers"}),
        ("123", "abcd", "ad", {"electors", "issuers"}),
    ],
)
def test_doctor_warns_of_what_depends_on_one_live_host(addresses, voting, issuers, warnings):
    members = [
        {"id": name, "name": name, "address": f"tcp://host-{host}:7400", "state": "alive"}
        for name, host in zip("abc", addresses, strict=True)
    ]
    members.append({"id": "d", "name": "d", "address": "tcp://host-4:7400", "state": "dead"})
    found = findings(hosts_of(members, {"a"}), list(voting), set(issuers))
    assert {each.subject for each in found if each.level != "ok"} == warnings


@pytest.mark.parametrize(
    ("failures", "refusal"),
    [
        (("", ""), "recovery is not needed"),
        (("", "refused"), "on the host of a, which still has it"),
        (("refused", "unreachable"), "b may just be cut off"),
    ],
)
def test_a_peer_without_the_log_does_not_discard_it_needlessly(monkeypatch, failures, refusal):
    missing = [{"id": n, "name": n, "failure": why} for n, why in zip("ab", failures, strict=True)]
    answers = {
        "electorate": {"electors": ["a", "b"], "quorum": 2, "epoch": 2, "log_height": 0},
        "peers": [{"id": "c", "name": "c", "state": "alive"}],
        "reach": {"missing": missing},
    }
    with pytest.raises(ConfigurationError, match=refusal):
        recover(monkeypatch, answers)


def recover(monkeypatch, answers, **options):
    monkeypatch.setattr("mesh.storage.electorate.present_root", lambda *_: None)
    monkeypatch.setattr(electors, "id_of", lambda _, name, prefer: name)
    monkeypatch.setattr(electors, "running_peers", lambda _: [SimpleNamespace(id="c", name="c")])
    monkeypatch.setattr(electors, "ask_peer", lambda _, verb, *more: answers[verb])
    electors.recover_electorate(None, None, ["c", "d"], **options)


@pytest.mark.parametrize(
    ("lost_ms", "new_ms", "is_ignored", "waits", "refusal"),
    [
        (60_000, 0, False, [], "clock of c is 60 s behind that of a"),
        (None, -60_000, False, [], "clock of d is 60 s behind that of c"),
        (3_000, -1_000, False, [6], "not needed"),
        (-60_000, None, False, [2], "not needed"),
        (60_000, 0, True, [2], "not needed"),
    ],
)
def test_a_recovery_waits_for_slow_clocks_and_then_looks_again(
    monkeypatch, lost_ms, new_ms, is_ignored, waits, refusal
):
    def sleep(seconds):
        slept.append(seconds)
        lost["state"] = "alive"

    slept, lost = [], {"id": "a", "name": "a", "state": "dead", "clock_ms": lost_ms}
    answers = {
        "electorate": {"electors": ["a"], "quorum": 1, "epoch": 1, "log_height": 0},
        "peers": [lost, {"id": "d", "name": "d", "state": "alive", "clock_ms": new_ms}],
        "reach": {"missing": []},
    }
    monkeypatch.setattr(electors, "time", SimpleNamespace(sleep=sleep))
    with pytest.raises(ConfigurationError, match=refusal):
        recover(monkeypatch, answers, ignore_clocks=is_ignored)
    assert slept == waits
