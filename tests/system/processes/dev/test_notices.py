"""What goes wrong appears in an embedded mesh's log and under `mesh dev`, with working remedies."""

import re
import shlex
import subprocess
import sys

import pytest

import mesh
from mesh import TaskFailed
from tests.support.processes.dev_terminal import DevTerminal
from tests.support.processes.rig import PATIENCE_S, until
from tests.system.processes.dev.faulty_desk import desk


def suspended(client, **inputs):
    run = client.submit("order", **inputs)
    until(lambda: client.task(run.id)["state"] == "waiting", "the run to be suspended")
    return run


def notices(caplog, *words):
    return [text for text in caplog.messages if all(word in text for word in words)]


def test_a_short_script_is_told_of_its_failures_and_of_those_of_its_last_run(tmp_path, caplog):
    with mesh.embedded(desk(), dir=tmp_path) as client:
        client.board.put("logins/1", '{"password": "opensesame"}')
        suspended(client)
        drifting = suspended(client, drifts=True)
        client.send(drifting.id, "paid")
        drifting.result(PATIENCE_S)
        for call in client.submit_many("think", [{"seconds": 0.25}] * 8):
            call.result(PATIENCE_S)
        assert client.ask("signs", None)["waited"] == ["think"], "no look has to fall into a burst"
        with pytest.raises(TaskFailed) as failed:
            client.call("pay", card="opensesame")
    assert len(notices(caplog, "dead letter", "logins/1")) == 1
    assert len(notices(caplog, "dead letter", f"`mesh redrive {failed.value.task} --dir")) == 1
    assert len(notices(caplog, "order@1", "warnings", f"`mesh why {drifting.id} --dir")) == 1
    assert len(notices(caplog, "slots: think", "slots=8")) == 1
    assert "only while this program runs" in caplog.messages[-1]
    assert not notices(caplog, "opensesame") + notices(caplog, "\x1b") + notices(caplog, "no live")

    caplog.clear()
    with mesh.embedded(desk(is_fixed=True), dir=tmp_path):
        pass
    assert len(notices(caplog, "is a dead letter")) == 2
    assert len(notices(caplog, "order@1", "no live peer", "1 suspended run")) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("slots", "seconds", "count"), [({}, 4, 1), ({"slots": 1}, 1, 0), ({"slots": 8}, 1, 0)]
)
def test_only_the_default_slot_is_reported(tmp_path, caplog, slots, seconds, count):
    with mesh.embedded(desk(**slots), dir=tmp_path) as client:
        for call in [client.submit("think", seconds=seconds) for _ in range(3)]:
            call.result(PATIENCE_S)
    assert len(caplog.messages) == len(notices(caplog, "slots: think")) == count


@pytest.mark.slow
def test_the_commands_in_notices_work(tmp_path, caplog):
    folder = tmp_path / "my state"

    def follow(subject, verb, **placeholders):
        until(lambda: notices(caplog, subject, f"`mesh {verb} "), f"a notice of {subject}")
        text = notices(caplog, subject, f"`mesh {verb} ")[0]
        words = shlex.split(re.search(f"`mesh ({verb} .*?)`", text)[1])
        command = [sys.executable, "-m", "mesh.cli", *(placeholders.get(it, it) for it in words)]
        return subprocess.check_output(command, stdin=subprocess.DEVNULL, text=True)

    with mesh.embedded(desk(), dir=folder) as client:
        client.board.put("logins/1", "text")
        client.board.put("tickets/1", {"kind": "net"})
        for _ in range(4):
            client.submit("pay", card="1234")
        moved, stuck = suspended(client), suspended(client, drifts=True)
        until(lambda: len(client.tasks("dead")) == 6, "the dead letters")
    caplog.clear()
    with mesh.embedded(desk(is_fixed=True), dir=folder) as client:
        assert "made an acceptable bid" in follow("tickets/1", "why")
        follow("tickets/1", "redrive")
        follow("4 tasks are dead letters", "redrive")
        follow("logins/1", "board put", KEY="logins/1", JSON='{"password": "opensesame"}')
        follow("logins/1", "erase")
        until(lambda: not any(it["failed"] or it["pending"] for it in client.reactions()), "work")
        assert not client.tasks("dead")
        assert moved.id in follow("2 suspended runs", "tasks")
        with pytest.raises(subprocess.CalledProcessError):  # One of them replays differently.
            follow("2 suspended runs", "move", VERSION="2")
        follow("2 suspended runs", "cancel")
        client.send(moved.id, "paid")
        client.handle(moved.id).result(PATIENCE_S)
        assert client.task(stuck.id)["state"] == "cancelled"
    caplog.clear()
    with mesh.embedded(desk(is_fixed=True), dir=folder):
        pass
    assert caplog.messages == []


FLOOD = """
import mesh, time
agent = mesh.Agent("desk")

@agent.on("tickets/")
def triage(value: int) -> None: ...

with mesh.embedded(agent, dir="state") as client:
    for number in range(1000):
        client.board.put(f"tickets/{number}", "text")
    while client.reactions()[0]["failed"] < 1000:
        time.sleep(0.2)
"""


@pytest.mark.slow
def test_a_thousand_dead_letters_reach_stderr_in_a_few_lines(tmp_path):
    ran = subprocess.run(
        [sys.executable, "-c", FLOOD], cwd=tmp_path, capture_output=True, check=True
    )
    assert b"has 1,000 dead letters in all" in ran.stderr
    assert len(ran.stderr.splitlines()) < 25


APP = """
from tests.system.processes.dev.faulty_desk import desk
agent = desk(is_fixed={is_fixed})
"""


@pytest.mark.slow
def test_the_terminal_of_mesh_dev_shows_each_once_with_several_peers(
    tmp_path, monkeypatch, request
):
    monkeypatch.setenv("PYTHONPATH", str(request.config.rootpath))
    (tmp_path / "app.py").write_text(APP.format(is_fixed=False))
    with DevTerminal(tmp_path, "--json", "-n", "2") as dev:
        dev.expect("ready: ")
        with dev.client() as client:
            client.board.put("tickets/2", {"kind": "net"})
            dev.expect(r"warning: .*tickets/2.*NoBidder.*\n  try: .*`mesh redrive \w+")
            client.send(suspended(client, drifts=True).id, "paid")
            dev.expect(r"warning: workflows: order@1: .*on record.*\n  try: .*strict=True")
            for _ in range(8):
                client.submit("think", seconds=2)
            dev.expect(r"warning: slots: think: .*\n  try: .*slots=8")
            suspended(client)
            dev.save("app.py", APP.format(is_fixed=True))
            dev.expect(r"warning: skills: order@1: .*1 suspended run\n")
        dev.interrupt()
    assert dev.text.count("warning: ") == 4
