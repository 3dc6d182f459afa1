"""What `mesh doctor` and `mesh electors recover` say about the loss of a host."""

from types import SimpleNamespace

import pytest

from mesh.cli import electors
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
    monkeypatch.setattr("mesh.storage.electorate.present_root", lambda *_: None)
    monkeypatch.setattr(electors, "running_peers", lambda _: [SimpleNamespace(id="c", name="c")])
    monkeypatch.setattr(electors, "ask_peer", lambda _, verb, *more: answers[verb])
    with pytest.raises(ConfigurationError, match=refusal):
        electors.recover_electorate(None, None, ["c"])
