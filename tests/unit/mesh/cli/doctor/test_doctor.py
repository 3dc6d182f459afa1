"""What `mesh doctor` finds in folders and answers, and how it tells."""

import resource
import socket
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from mesh.cli.doctor import folder as folder_checks
from mesh.cli.doctor import imports as import_checks
from mesh.cli.doctor import machine as machine_checks
from mesh.cli.doctor import partitions as partition_checks
from mesh.cli.doctor import peers as peer_checks
from mesh.cli.doctor import workflows as workflow_checks
from mesh.cli.doctor.doctor import doctor, told
from mesh.cli.doctor.finding import Finding
from mesh.cli.doctor.peers import Seen
from mesh.local.ipc import discovery
from mesh.local.ipc.discovery import NoMesh
from mesh.local.ipc.one_shot_request import QuestionRefused
from mesh.runtime.process.peer import noting_damage
from mesh.storage import authority
from mesh.storage.authority import create_mesh, enrol
from mesh.storage.folder import MeshFolder
from protocols.errors import StorageCorrupt

MOUNTS = """\
overlay / overlay rw 0 0
/dev/sda1 /data ext4 rw 0 0
host:/share /data/share nfs4 rw 0 0
tmpfs /mnt/with\\040space tmpfs rw 0 0
broken
"""


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> MeshFolder:
    """A mesh of one peer that does not run, its sockets beside it."""
    (tmp_path / "run").mkdir(mode=0o700)
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path / "run"))
    made = create_mesh(tmp_path / "mesh", "test")
    enrol(made, "peer-1")
    return made


def wrong(findings: Any) -> list[tuple[str, str]]:
    return [(each.check, each.level) for each in findings if each.level != "ok"]


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("/data/mesh", "ext4"),
        ("/data/share/mesh", "nfs4"),
        ("/data/shared", "ext4"),
        ("/mnt/with space/mesh", "tmpfs"),
        ("/home", "overlay"),
    ],
)
def test_the_file_system_is_that_of_the_innermost_mount(path: str, kind: str) -> None:
    assert machine_checks.file_system(path, MOUNTS) == kind


def test_descriptors_are_held_against_the_size_of_the_mesh() -> None:
    assert machine_checks.descriptors(3, 1024).level == "ok"
    assert machine_checks.descriptors(300, 1024).level == "problem"
    assert machine_checks.descriptors(300, resource.RLIM_INFINITY).level == "ok"


@pytest.mark.parametrize(
    ("members", "alive", "level"),
    [
        (1, 1, "ok"),
        (3, 3, "ok"),
        (4, 4, "ok"),
        (4, 3, "ok"),
        (4, 2, "problem"),
        (7, 7, "ok"),
        (8, 8, "warning"),
    ],
)
def test_an_electorate_is_judged_by_its_quorum(members: int, alive: int, level: str) -> None:
    assert peer_checks.electorate(members, alive).level == level


def test_members_that_are_no_electors_decide_nothing(folder: MeshFolder) -> None:
    alive = [{"id": name, "name": name, "state": "alive"} for name in ("b", "c", "d")]
    one = {"epoch": 1, "electors": ["one"]}
    four = {"epoch": 2, "electors": ["one", "x", "y", "z"]}
    for lists, level in (([one], "warning"), ([one, four], "problem")):
        peers = [seen("one", status={"members": alive, "electorate": each}) for each in lists]
        told = peer_checks.look(MeshOfNobody(folder), peers)
        found = [each for each in told if each.check == "electorate"]
        assert [each.level for each in found] == [level]


def test_a_peer_that_keeps_failing_is_told_with_those_who_found_it(folder: MeshFolder) -> None:
    breakers = [
        {"peer": "three", "skill": "work@1", "state": "half-open"},
        {"peer": "two", "skill": "work@1", "state": "closed"},
    ]
    peers = [seen(name, status={"members": [], "breakers": breakers}) for name in ("one", "two")]
    told = peer_checks.look(MeshOfNobody(folder), peers)
    (found,) = [each for each in told if each.check == "breaker"]
    assert (found.subject, found.level) == ("three", "warning")
    assert found.found == "work@1 keeps failing on this peer, according to one, two"


def test_runs_with_warnings_are_counted_by_workflow_and_the_newest_is_named() -> None:
    def run(task: str, skill: str, *warnings: str) -> dict[str, Any]:
        return {"task": task, "skill": skill, "state": "done", "warnings": warnings}

    unwarned = {"task": "t0", "skill": "pay@1", "state": "done"}
    runs = [run("t4", "pay@1"), run("t3", "pay@1", "old", "new"), run("t2", "book@2", "other")]
    book, pay = workflow_checks.findings([*runs, run("t1", "pay@1", "x"), unwarned], [])
    assert (book.subject, book.level) == ("book@2", "warning")
    assert pay.found == "2 runs with warnings; the newest (done) says: new"
    assert "`mesh why t3`" in pay.remedy
    (well,) = workflow_checks.findings([unwarned], ["peer-2"])
    assert (well.level, well.found) == ("ok", "no run has a warning, but peer-2 did not answer")


def test_members_of_one_name_are_told(folder: MeshFolder) -> None:
    members = [
        {"id": "one", "name": "berlin", "state": "alive"},
        {"id": "two", "name": "berlin", "state": "alive"},
        {"id": "three", "name": "paris", "state": "alive"},
        {"id": "four", "name": "paris", "state": "left"},
    ]
    told = peer_checks.look(MeshOfNobody(folder), [seen("one", status={"members": members})])
    found = [each for each in told if each.check == "name"]
    assert [(each.subject, each.level) for each in found] == [("berlin", "warning")]


def test_a_folder_that_is_as_it_should_be_has_no_finding(folder: MeshFolder) -> None:
    assert wrong(folder_checks.look(folder)) == []


def test_a_key_that_others_can_read_is_a_problem(folder: MeshFolder) -> None:
    folder.root_key.chmod(0o644)
    assert wrong(folder_checks.look(folder)) == [("keys", "problem")]


def test_a_folder_that_others_may_enter_is_a_problem(folder: MeshFolder) -> None:
    folder.peer_folder("peer-1").path.chmod(0o750)
    assert wrong(folder_checks.look(folder)) == [("keys", "problem")]


def test_a_missing_key_is_a_problem(folder: MeshFolder) -> None:
    folder.peer_folder("peer-1").key.unlink()
    assert wrong(folder_checks.look(folder)) == [("keys", "problem"), ("credential", "problem")]


def test_a_credential_that_ends_soon_is_a_warning(
    folder: MeshFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    now, now_ns = time.time(), time.time_ns()
    soon_s = authority.PEER_LIFE_S - 5 * 86_400
    monkeypatch.setattr(time, "time", lambda: now + soon_s)
    monkeypatch.setattr(time, "time_ns", lambda: now_ns + soon_s * 10**9)
    (finding,) = [each for each in folder_checks.look(folder) if each.check == "credential"]
    assert (finding.level, finding.found) == ("warning", "5 days left")
    assert "start the peer again" in finding.remedy


def test_a_peer_that_was_revoked_is_a_problem_with_the_reason(folder: MeshFolder) -> None:
    folder.peer_folder("peer-1").revoked.write_text("this peer was revoked (stolen)")
    found = peer_checks.look(folder, peer_checks.ask_all(folder))
    told = next(each for each in found if each.subject == "peer-1" and each.check == "peer")
    assert (told.level, told.why) == ("problem", "this peer was revoked (stolen)")
    assert "mesh join" in told.remedy


def test_a_socket_without_its_peer_is_told(folder: MeshFolder) -> None:
    Path(folder.peer("peer-1").socket).touch()
    assert wrong(folder_checks.look(folder)) == [("stale", "warning")]


def test_a_recording_above_its_bound_is_told(folder: MeshFolder) -> None:
    folder.update_peer("peer-1", recording_mb=0)
    recording = folder.peer_folder("peer-1").recording
    recording.mkdir(mode=0o700)
    (recording / "tape").write_bytes(b"x" * (2 * 1024 * 1024))
    assert wrong(folder_checks.look(folder)) == [("size", "warning")]


def test_a_port_is_tried_as_its_owner_or_its_neighbours_would() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"tcp://127.0.0.1:{server.getsockname()[1]}"
        assert folder_checks.door("p", address, runs=True).level == "ok"
        assert folder_checks.door("p", address, runs=False).level == "warning"
    assert folder_checks.door("p", address, runs=True).level == "problem"
    assert folder_checks.door("p", address, runs=False).level == "ok"
    assert folder_checks.door("p", "", runs=False).level == "ok"


def seen(name: str, **fields: Any) -> Seen:
    status: dict[str, Any] = {"id": name, "members": [], "agents": [], "python": "3.12", "work": {}}
    status |= {"release": "0.7.0", "supports": [13, 14], "mesh_version": 14}
    given = {"pid": 1, "status": {**status, **fields.pop("status", {})}, **fields}
    return Seen(name, name, "", **given)


@pytest.mark.parametrize(
    ("counts", "leader", "reported"),
    [
        ([0], "a", 0),
        ([None], "", 0),
        ([3, 5, 2], "a", 0),
        ([3] * 26 + [0], "a", 0),
        ([3, 4, 0], "", 0),
        ([3], "a", 3),
        ([3, 5, 4], "", 4),
    ],
    ids=["idle", "earlier release", "busy", "delayed", "failover", "stuck", "no leader"],
)
def test_tasks_on_their_way_into_partitions_are_reported_only_if_they_are_stuck(
    monkeypatch: pytest.MonkeyPatch, counts: list[int | None], leader: str, reported: int
) -> None:
    slept: list[float] = []

    def ask(*_: Any) -> dict[str, Any]:
        count = counts[min(len(slept), len(counts) - 1)]
        if count is None:
            raise QuestionRefused("there is no such request")
        return {"tasks": count}

    clock = SimpleNamespace(monotonic=lambda: sum(slept), sleep=slept.append)
    monkeypatch.setattr(import_checks, "time", clock)
    monkeypatch.setattr("mesh.local.ipc.one_shot_request.ask", ask)
    found = list(import_checks.look({"one": Path("unused")}, [{"leader": leader}]))
    expected = [("one", str(reported))] if reported else []
    assert [(each.subject, each.found.split()[0]) for each in found] == expected
    assert len(slept) < len(counts) or reported, "it stops watching as soon as tasks move"


def test_what_peers_say_of_each_other_is_judged(folder: MeshFolder) -> None:
    dead = {"id": "three", "name": "three", "state": "dead"}
    failed = {"target": "crew.py", "state": "failed", "error": "trace\nNameError: x"}
    first = {"epoch": 1, "electors": ["one", "two", "three"]}
    peers = [
        seen("one", status={"members": [dead], "agents": [failed], "electorate": first}),
        seen("two", status={"release": "0.6.0"}, clock_off_s=9.0),
        seen("three", status={}, is_paused=True),
        Seen("four", "four", "", None),
        Seen("five", "five", "", 5),
    ]
    peers[2].status = {}
    found = wrong(peer_checks.look(MeshOfNobody(folder), peers))
    assert sorted(found) == [
        ("agent", "problem"), ("clock", "warning"), ("member", "warning"), ("peer", "problem"),
        ("peer", "problem"), ("peer", "warning"), ("version", "warning"),
    ]  # fmt: skip


def test_clocks_are_compared_here_and_elsewhere_by_the_nearest_that_looked() -> None:
    def far(name: str, clock_ms: int | None) -> dict[str, Any]:
        return {"id": name, "name": name, "state": "alive", "clock_ms": clock_ms}

    members = [far("berlin", 40), far("oslo", -9_000), far("rome", None)]
    peers = [
        seen("one", status={"members": [far("berlin", 900), *members[1:]]}),
        seen("two", clock_off_s=-3.0, status={"members": members}),
    ]
    told = {each.subject: each for each in peer_checks._clocks(peers)}  # noqa: SLF001  one check
    assert told["two"].found == "-3.0 s from this process's"
    assert told["oslo"].found == "-9.0 s from the local peers'"
    assert told["elsewhere"].found == (
        "berlin +0.040 s; not measured from here, so check at their hosts: rome"
    )
    assert told["peers"].found == "1 local peers agree with this process"
    assert [each.level for each in told.values()].count("warning") == 2


class MeshOfNobody:
    """A folder whose peers' sockets lead nowhere."""

    def __init__(self, folder: MeshFolder) -> None:
        self.path = folder.path

    def peers(self) -> list[Any]:
        entry = msgspec.defstruct("Entry", [("name", str), ("socket", str)])
        return [entry(name, "/nowhere") for name in ("one", "two")]


@pytest.mark.parametrize(
    ("failure", "why", "remedy", "electorate"),
    [
        ("refused", "run elsewhere", "start it again", "restart electors until"),
        ("data_port_shut", "its data port tcp://b:7401 does not", "firewall", "but unreachable"),
        ("unreachable", "no answer from tcp://b:7400", "its handshake port", "but unreachable"),
        ("", "it can be reached from here", "this host's handshake and data", "but unreachable"),
    ],
)
def test_what_keeps_a_member_away_is_told(
    folder: MeshFolder,
    monkeypatch: pytest.MonkeyPatch,
    failure: str,
    why: str,
    remedy: str,
    electorate: str,
) -> None:
    row = {"id": "b", "name": "bert", "address": "tcp://b:7400", "state": "dead"}
    missing = {**row, "failure": failure, "why": why}

    def ask(address: Path, verb: str, *arguments: Any, **options: Any) -> Any:
        return {"missing": [missing]} if verb == "reach" else []

    monkeypatch.setattr("mesh.local.ipc.one_shot_request.ask", ask)
    status = {"members": [row], "electorate": {"epoch": 1, "electors": ["one", "b"]}}
    told = list(peer_checks.look(MeshOfNobody(folder), [seen("one", status=status)]))
    (member,) = [each for each in told if each.check == "member"]
    assert why in member.why
    assert remedy in member.remedy
    may_be_lost = failure in ("refused", "unreachable")
    assert ("`mesh revoke b --member-only`" in member.remedy) == may_be_lost
    (decides,) = [each for each in told if each.check == "electorate"]
    assert electorate in decides.remedy


def test_a_peer_that_is_cut_off_is_not_told_to_revoke_the_others(folder: MeshFolder) -> None:
    members = [{"id": name, "name": name, "state": "dead"} for name in "abc"]
    told = peer_checks.look(MeshOfNobody(folder), [seen("one", status={"members": members})])
    remedies = [each.remedy for each in told if each.check == "member"]
    assert len(remedies) == 3
    assert all("this host's network" in each and "revoke" not in each for each in remedies)


def test_what_peers_complained_of_lately_is_told(folder: MeshFolder) -> None:
    log = folder.peer_folder("peer-1").events
    rows = [
        {"time": time.time() - 7200, "event": "core.blamed", "unsaid": 4},
        {"time": time.time() - 60, "event": "core.blamed", "unsaid": 2},
        {"time": time.time() - 50, "event": "log.lost", "count": 7},
        {"time": time.time() - 40, "event": "partitions.backup-superseded"},
    ]
    log.write_bytes(b"".join(msgspec.json.encode(row) + b"\n" for row in rows))
    found = [each for each in peer_checks.look(folder, []) if each.check == "events"]
    assert [(each.level, each.found) for each in found] == [
        ("warning", "3 core.blamed in the last hour"),
        ("warning", "7 log.lost in the last hour"),
        ("warning", "1 partitions.backup-superseded in the last hour"),
    ]


def test_a_folder_without_running_peers_is_looked_at_and_is_well(
    folder: MeshFolder, capsys: pytest.CaptureFixture[str]
) -> None:
    doctor(folder.path, as_json=True)
    rows = [msgspec.json.decode(line) for line in capsys.readouterr().out.splitlines()]
    assert {row["level"] for row in rows} <= {"ok", "warning"}
    assert {"python", "disk", "clock", "keys", "credential", "peer"} <= {r["check"] for r in rows}


def test_a_problem_is_status_1(folder: MeshFolder, capsys: pytest.CaptureFixture[str]) -> None:
    folder.issuer_key.chmod(0o666)
    with pytest.raises(SystemExit) as end:
        doctor(folder.path, as_json=False)
    assert end.value.code == 1
    assert "PROBLEM  keys:" in capsys.readouterr().out


def test_without_any_mesh_the_machine_is_looked_at(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def nowhere(at: Path | None) -> Path:
        raise NoMesh("there is no mesh")

    monkeypatch.setattr(discovery, "find_folder", nowhere)
    doctor(None, as_json=True)
    rows = [msgspec.json.decode(line) for line in capsys.readouterr().out.splitlines()]
    assert {"python", "disk", "clock", "descriptors", "sandbox", "mesh"} <= {
        row["check"] for row in rows
    }
    with pytest.raises(NoMesh):
        doctor(Path("named"), as_json=True)


@pytest.mark.parametrize("columns", [80, 120])
def test_a_finding_fits_the_terminal(columns: int) -> None:
    finding = Finding("check", "subject", "warning", "word " * 40, "why " * 40, "try " * 40)
    assert max(len(line) for line in told(finding, columns)) <= columns


@pytest.mark.parametrize(
    ("by", "found"), [(["one"], "one sees it"), (["one", "two"], "one, two see it")]
)
def test_those_who_miss_a_member_are_named_in_good_english(
    by: list[str], found: str, folder: MeshFolder
) -> None:
    dead = {"id": "e", "name": "e", "state": "dead"}
    peers = [seen(name, status={"members": [dead]}) for name in by]
    told = peer_checks.look(MeshOfNobody(folder), peers)
    assert [each.found for each in told if each.check == "member"] == [f"dead, as {found}"]


@pytest.mark.parametrize(
    ("members", "is_warned"),
    [
        ([], False),
        ([{"name": "e", "state": "left"}], False),
        ([{"name": "e", "state": "dead", "may_hold_replicas": False}], False),
        ([{"name": "e", "state": "dead"}], True),
    ],
)
def test_a_single_copy_is_a_warning_only_while_a_member_is_down(
    members: list[dict[str, Any]], is_warned: bool
) -> None:
    row = {
        "partition": 0, "generation": 0, "leader": "a", "healthy": True, "copies": 1,
        "replicas": ["a"], "lag": {"a": 0}, "checksums": {"a": "0"},
    }  # fmt: skip
    down = peer_checks.down([seen("a", status={"members": members})])
    found = list(partition_checks.findings([row], False, down))
    assert wrong(found) == [("copies", "warning")] * is_warned
    assert any(each.found == "tasks have a single copy, at a" for each in found) == is_warned


@pytest.mark.parametrize("is_grouped", [False, True])
def test_a_peer_that_stopped_on_damaged_data_is_a_problem_until_it_runs_again(
    is_grouped: bool, folder: MeshFolder
) -> None:
    place, damage = folder.peer_folder("peer-1").path, StorageCorrupt("the store is damaged")
    with pytest.raises((StorageCorrupt, ExceptionGroup)), noting_damage(place):
        raise ExceptionGroup("", [damage]) if is_grouped else damage
    found = peer_checks.look(folder, peer_checks.ask_all(folder))
    (told,) = [each for each in found if each.check == "peer"]
    assert (told.level, told.why) == ("problem", "the store is damaged")
    with noting_damage(place):
        pass
    assert wrong(peer_checks.look(folder, peer_checks.ask_all(folder))) == []


def compared(partition: int, damaged: str, silent: str = "") -> dict[str, Any]:
    """The row of a partition with replicas at the peers a, b and c, after a comparison."""
    return {
        "partition": partition, "generation": 0, "leader": "a", "healthy": not damaged + silent,
        "why": "trouble", "copies": 3 - len(silent), "replicas": [*"abc"], "voters": [*"abc"],
        "lag": {"a": 0}, "silent": [*silent], "behind": [], "damaged": [*damaged],
        "checksums": {name: "0" for name in "abc" if name not in damaged + silent},
    }  # fmt: skip


@pytest.mark.parametrize(
    ("rows", "may_discard"),
    [
        ([compared(0, "b"), compared(1, "")], True),
        ([compared(0, "b"), compared(1, "c")], False),
        ([compared(0, "b"), compared(1, "", silent="c")], False),
        ([compared(0, "abc")], False),
    ],
)
def test_discarding_a_damaged_store_is_advised_only_if_the_others_are_a_majority(
    rows: list[dict[str, Any]], may_discard: bool
) -> None:
    (found,) = [it for it in partition_checks.findings(rows, True) if it.check == "checksums"]
    assert found.level == "problem"
    assert "b cannot read its rows of partition 0" in found.found
    assert ("partitions.db*" in found.remedy) == may_discard
    assert ("`mesh recover`" in found.remedy) != may_discard


def test_a_dead_member_whose_name_a_live_one_has_is_to_be_revoked_by_its_id(
    folder: MeshFolder,
) -> None:
    old = {"id": "old-id", "name": "c", "state": "dead"}
    new = {"id": "new-id", "name": "c", "state": "alive"}
    for peer in (seen("one", status={"members": [old, new]}), seen("c", status={"members": [old]})):
        told = peer_checks.look(MeshOfNobody(folder), [peer])
        (found,) = [each for each in told if each.check == "member"]
        assert "`mesh revoke old-id`" in found.remedy
