"""What the commands show of a hundred peers is short, and leaves nobody out unsaid."""

import pytest

from mesh.cli.cluster import up_and_down
from mesh.cli.doctor.finding import Finding
from mesh.cli.observe import top
from mesh.cli.terminal import local_peers
from mesh.local.ipc import one_shot_request
from mesh.local.messages import Welcome
from mesh.local.notices.merging import merged
from mesh.local.requests import statuses
from mesh.runtime.process import launcher
from mesh.storage.folder import PeerFolder
from mesh.telemetry import mesh_events
from protocols.event_search import EventQuery

NAMES = [f"peer-{number}" for number in range(1, 101)]


def test_equal_findings_become_one_that_names_all_their_peers():
    paused = [
        Finding("peer", it, "problem", "paused", "it is away", f"`mesh resume {it}`")
        for it in NAMES[:12]
    ]
    other = Finding("peer", "peer-13", "problem", "was revoked")
    (together, alone) = merged([*paused[:5], other, *paused[5:]])
    assert (together.subject, together.remedy) == ("peer-1 to peer-12", "`mesh resume PEER`")
    assert alone == other


def test_findings_that_differ_in_numbers_say_whose_numbers_they_show():
    (one,) = merged(Finding("peer", it, "ok", f"answers in {len(it)} ms") for it in NAMES)
    assert one.subject == "peer-1 to peer-100"
    assert one.found.startswith("answers in 6 ms (at peer-1; ")


@pytest.mark.parametrize(
    "findings",
    [
        [Finding("peer", it, "ok", "alive") for it in NAMES[:9]],
        [Finding("chains", "peer-1", "warning", f"{n} runs") for n in range(20)],
        [Finding("peer", it, "ok" if n % 2 else "problem", "x") for n, it in enumerate(NAMES[:18])],
    ],
    ids=["a small mesh", "one peer", "two levels"],
)
def test_other_findings_stay_apart(findings):
    assert merged(findings) == findings


def test_a_screen_shows_the_dead_and_the_busy_and_counts_the_rest():
    idle = dict.fromkeys(("slots", "waiting", "done_per_s"))
    rows = [{"name": name, "state": "alive", **idle} for name in NAMES]
    rows[70]["state"], rows[90]["open"] = "down", 5
    lines = top.drawn(rows, ["first warning", "last warning"], 100, 24)
    assert len(lines) <= 24
    shown = [line.split()[0] for line in lines if line.startswith("peer-")]
    assert shown[:3] == ["peer-71", "peer-91", "peer-1"]
    assert f"not shown: {100 - len(shown)} alive; --once lists all" in lines
    assert lines[-1] == "last warning"


def test_equal_notes_below_the_peers_become_one(tmp_path, capsys, monkeypatch):
    folder = launcher.prepare(tmp_path / "mesh", 12, [])
    folder.peer_folder("peer-3").revoked.touch()
    monkeypatch.setattr(PeerFolder, "may_hold_replicas", lambda _: False)
    with pytest.raises(SystemExit):
        up_and_down.peers(at=folder.path)
    lines = capsys.readouterr().out.splitlines()
    assert lines[13:] == [
        "peer-1 to peer-12: may not hold replicas",
        "12 peers: 11 down, 1 revoked",
    ]


def test_each_view_of_the_members_is_transferred_once(monkeypatch):
    sent = []

    def ask(name, verb, arguments, timeout_s):
        view = "dead" if name in NAMES[:3] else "alive"
        listed = NAMES if arguments["members"] == "all" else []
        sent.extend(listed)
        return {"id": name, "view": view, "members": [{"id": it, "state": view} for it in listed]}

    monkeypatch.setattr(statuses, "ask", ask)
    found = dict(zip(NAMES, map(statuses.Statuses(1).ask, NAMES), strict=True))
    assert len(sent) == 2 * len(NAMES)
    for name, state in (("peer-1", "dead"), ("peer-2", "dead"), ("peer-50", "alive")):
        assert found[name]["members"] == [{"id": it, "state": state} for it in NAMES if it != name]


def test_a_list_needs_one_member_and_the_local_peers_that_it_lacks(tmp_path, monkeypatch):
    folder, greeted = launcher.prepare(tmp_path / "mesh", 5, []), []

    def greet(address, timeout_s):
        greeted.append(address.stem)
        return Welcome("", "", "", 1, "", left=address.stem == "peer-1")

    def ask(address, verb, arguments, timeout_s):
        return {"by": address.stem, "silent": ["peer-4"]}

    monkeypatch.setattr(one_shot_request, "greet", greet)
    monkeypatch.setattr(one_shot_request, "ask", ask)
    answers = local_peers.told_everywhere(folder.path, "tasks", {})
    assert [answer["by"] for answer in answers] == ["peer-2", "peer-4"]
    assert greeted == ["peer-1", "peer-2", "peer-4"]


@pytest.mark.parametrize(
    ("among", "asked", "lacking"),
    [(None, 80, ["peer-81 to peer-100"]), (["peer-2", "peer-90"], 1, ["peer-90"])],
)
def test_a_search_asks_the_wanted_peers_and_names_the_absent(
    tmp_path, monkeypatch, among, asked, lacking
):
    folder, searched, said = launcher.prepare(tmp_path / "mesh", 1, []), [], []
    states = ["alive"] * 80 + ["dead"] * 20
    members = [{"id": n, "name": n, "state": s} for n, s in zip(NAMES, states, strict=True)]

    def ask(address, verb, arguments=None, timeout_s=0):
        if verb == "status":
            return {"members": members}
        searched.append(arguments["peer"])
        return {"lines": "", "cursor": "", "more": False}

    monkeypatch.setattr(mesh_events, "ask", ask)
    assert list(mesh_events.MeshEvents(folder.path, said.append, among).search(EventQuery())) == []
    assert len(searched) == asked
    assert [line.split("events of ")[1].split(" may be")[0] for line in said] == lacking
