"""Ctrl-C and SIGTERM where a verb waits for work that goes on without it."""

import signal
import subprocess
import sys

import pytest

from mesh.cli.terminal import interrupts, local_peers
from mesh.cli.terminal.interrupts import many_go_on, on_interrupt
from mesh.local.errors import NoPeer


def test_ctrl_c_says_what_goes_on_and_is_status_130(capsys, monkeypatch):
    monkeypatch.setattr(interrupts.signal, "signal", lambda *_: None)
    with pytest.raises(SystemExit) as ended, on_interrupt(lambda: "22 tasks go on"):
        raise KeyboardInterrupt
    assert ended.value.code == 130
    assert capsys.readouterr().err == "mesh: 22 tasks go on\n"


def test_sigterm_says_what_goes_on_as_ctrl_c_does():
    script = (
        "import signal\n"
        "from mesh.cli.terminal.interrupts import on_interrupt\n"
        "with on_interrupt(lambda: 'a task goes on'):\n"
        "    print('waits', flush=True)\n"
        "    signal.pause()\n"
    )
    process = subprocess.Popen(
        [sys.executable, "-c", script],
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
    )  # fmt: skip
    assert process.stdout.readline() == "waits\n"
    process.send_signal(signal.SIGTERM)
    _, err = process.communicate(timeout=30)
    assert (process.returncode, err) == (143, "mesh: a task goes on\n")


def test_a_second_ctrl_c_leaves_at_once():
    script = (
        "from mesh.cli.terminal.interrupts import on_interrupt\n"
        "with on_interrupt(lambda: print('asks', flush=True) or input()):\n"
        "    raise KeyboardInterrupt\n"
    )
    process = subprocess.Popen(
        [sys.executable, "-c", script],
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
    )  # fmt: skip
    assert process.stdout.readline() == "asks\n"
    process.send_signal(signal.SIGINT)
    _, err = process.communicate(timeout=30)
    assert (process.returncode, err) == (130, "")


ROWS = [{"task": f"t{number}", "key": f"map-1/{number}", "accepted": 1} for number in range(7)]
OTHERS = [
    {"task": task, "key": key, "accepted": 1}
    for task, key in (("x", "map-11/0"), ("y", None), ("z", "m"))
]


def test_the_tasks_of_a_map_are_counted_and_stopped_by_their_key(monkeypatch):
    page = {"tasks": [*OTHERS, *ROWS], "unavailable": [], "next": None, "unsearched_before": 0}
    monkeypatch.setattr(local_peers, "told_everywhere", lambda *_: [page])
    assert many_go_on("map-1", 9, None) == (
        "7 tasks go on (t0, t1, t2, t3, t4, …): `mesh cancel --key map-1` stops what has not ended"
    )
    assert many_go_on("m", 9, None).startswith("1 task goes on (z): ")


def test_without_a_peer_the_running_tasks_are_counted_as_they_were_submitted(monkeypatch):
    def nobody(*_):
        raise NoPeer("nobody")

    monkeypatch.setattr(local_peers, "told_everywhere", nobody)
    assert many_go_on("map-1", 9, None).startswith("9 tasks go on: `mesh cancel --key map-1`")
    assert many_go_on("map-1", 0, None) == "no tasks are still running"
