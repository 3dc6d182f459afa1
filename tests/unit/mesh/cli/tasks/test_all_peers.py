"""How verbs hear of the tasks of all peers: by one of them, or one by one."""

from pathlib import Path
from typing import Any

import pytest

from mesh.cli.terminal import local_peers
from mesh.local.errors import NoPeer
from mesh.local.ipc import discovery
from mesh.local.ipc import one_shot_request as asking
from mesh.local.ipc.one_shot_request import NoAnswer
from mesh.local.messages import Welcome


class Folder:
    """Local peers by name: what each answers, and how it is asked."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, **answers: Any) -> None:
        self.answers = answers
        self.left: tuple[str, ...] = ()
        self.asked: list[tuple[str, bool]] = []
        monkeypatch.setattr(discovery, "find_folder", lambda folder: folder)
        monkeypatch.setattr(
            discovery, "member_sockets", lambda _: [(name, name) for name in answers]
        )
        monkeypatch.setattr(asking, "greet", self.greet)
        monkeypatch.setattr(asking, "ask", self.ask)

    def greet(self, address: str, timeout_s: float) -> Welcome:
        if self.answers[address] is None:
            raise NoAnswer("", refused=False)
        return Welcome(peer="", name="", mesh="", boot=1, version="", left=address in self.left)

    def ask(self, address: Path, verb: str, arguments: Any, timeout_s: float) -> Any:
        self.asked.append((str(address), "everywhere" in arguments))
        return self.answers[str(address)]

    def tasks(self) -> list[str]:
        return [row["task"] for row in local_peers.tasks_of_all(Path(), {"states": []})]


def row(task: str, accepted: float) -> dict[str, Any]:
    return {"task": task, "accepted": accepted}


def test_one_peer_is_asked_and_those_that_did_not_answer_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    told = {"tasks": [row("x", 1), row("y", 3)], "silent": ["c", "elsewhere"]}
    folder = Folder(monkeypatch, paused=None, a=told, b=None, c=[row("z", 2)], d=[])
    assert folder.tasks() == ["y", "z", "x"]
    assert folder.asked == [("a", True), ("c", False)]
    assert capsys.readouterr().err == (
        "mesh: elsewhere did not answer: tasks that are stored there are not listed\n"
    )


def test_a_peer_that_has_left_is_asked_last(monkeypatch: pytest.MonkeyPatch) -> None:
    nothing = {"tasks": [], "silent": []}
    folder = Folder(monkeypatch, a=nothing, b={"tasks": [row("x", 1)], "silent": []})
    folder.left = ("a",)
    assert folder.tasks() == ["x"]
    folder.left = ("a", "b")
    assert folder.tasks() == []


def test_listing_tasks_raises_no_peer_if_nobody_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(NoPeer):
        Folder(monkeypatch, a=None, b=None).tasks()


def test_partitions_that_are_missing_from_a_list_are_named(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    told = {"tasks": [row("x", 1)], "silent": [], "unavailable": [0, 1, 2, 5, 8, 9]}
    assert Folder(monkeypatch, a=told).tasks() == ["x"]
    assert "partitions 0-2, 5, 8, 9 did not answer" in capsys.readouterr().err
