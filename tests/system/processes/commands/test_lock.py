"""`mesh lock` with real peers."""

import os
import pty
import random
import select
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest

from tests.support.paths import ROOT
from tests.support.processes.commands import family_command, family_in, running, until_ended
from tests.support.processes.rig import PATIENCE_S, finish, local_mesh, until
from tests.system.processes.commands.launching import launched


def test_a_lock_excludes_others_and_passes_on_stdin_signals_and_the_status(mesh, client, tmp_path):
    script = "trap 'exit 7' USR1; cat; echo $MESH_FENCING_TOKEN; touch began; sleep 600 & wait"
    with launched("lock", mesh, "a", command=script, pipe_in=True, cwd=tmp_path) as holder:
        holder.stdin.write("typed\n")
        holder.stdin.close()
        until((tmp_path / "began").exists, "the command")
        token = client.board.strong.held("a").token
        with launched("lock", mesh, "a", "--no-wait", "--json", command="echo ran") as other:
            ran = finish(other)
        assert (ran.status, ran.row["token"], len(ran.rows)) == (4, None, 1)
        assert f"it is held by process {holder.pid} on" in ran.err
        with launched("lock", mesh, "a", command="echo $MESH_FENCING_TOKEN") as waiter:
            holder.send_signal(signal.SIGUSR1)
            assert (holder.wait(PATIENCE_S), holder.stdout.read()) == (7, f"typed\n{token}\n")
            assert int(finish(waiter).out) > token
    assert client.board.strong.held("a") is None


@pytest.mark.slow
def test_the_wait_and_the_command_can_have_time_limits(mesh, client):
    grant = client.board.strong.lease("b", ttl=600)
    with launched("lock", mesh, "b", "--timeout", "0.5", command="echo ran") as waiter:
        ran = finish(waiter)
    assert (ran.status, ran.out) == (4, "")
    client.board.strong.release(grant)
    with launched("lock", mesh, "b", "--max-time", "0.5", command="sleep 600") as holder:
        assert finish(holder).status == 124
    assert client.board.strong.held("b") is None


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["killed", "frozen", "peer frozen", "released"])
def test_all_processes_have_ended_before_the_lock_passes_on(mesh, client, fault, tmp_path):
    strong = client.board.strong
    with launched("lock", mesh, fault, "--ttl", "8", command=family_command(tmp_path)) as holder:
        family = family_in(tmp_path)
        if fault == "released":
            mesh.cli("board", "strong", "release", fault, str(strong.held(fault).token))
            until_ended(family)
        elif fault == "peer frozen":
            mesh.signal("peer-1", signal.SIGSTOP)
            try:
                until_ended(family)
            finally:
                mesh.signal("peer-1", signal.SIGCONT)
        else:
            holder.send_signal(signal.SIGKILL if fault == "killed" else signal.SIGSTOP)
        until(lambda: strong.lease(fault), "the lock")
        assert running(family) == []
        holder.send_signal(signal.SIGCONT)
        assert finish(holder).status == (-signal.SIGKILL if fault == "killed" else 125)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere a command has its own session")
def test_a_command_can_use_the_terminal_and_gets_one_interrupt(mesh):
    script = (
        "trap 'echo interrupted' INT; echo ready; read word < /dev/tty; echo got $word; "
        "sleep 600; sleep 0.5; exit 3"
    )
    words = [sys.executable, "-m", "mesh.cli", "lock", "c", "--dir", str(mesh.path), "--"]
    ours, theirs = pty.openpty()
    shown = bytearray()

    def shows(text):
        if select.select([ours], [], [], 0)[0]:
            shown.extend(os.read(ours, 4096))
        return text in shown

    with (
        open(ours, "wb", buffering=0) as keyboard,
        open(theirs, "wb") as terminal,
        subprocess.Popen(
            ["setsid", "--ctty", *words, "sh", "-c", script],
            cwd=ROOT, stdin=terminal, stdout=terminal, stderr=terminal,
        ) as holder,
    ):  # fmt: skip
        try:
            keyboard.write(b"secret\n")
            until(lambda: shows(b"got secret"), "the answer")
            until(lambda: "sleep" in names_below(holder.pid), "the sleep")
            keyboard.write(b"\x03")
            assert holder.wait(PATIENCE_S) == 3
            until(lambda: shows(b"interrupted"), "the trap")
        finally:
            holder.kill()
    assert shown.count(b"interrupted") == 1


def names_below(pid):
    return [each.name() for each in psutil.Process(pid).children(recursive=True)]


ADD = """
exec 9>> guard; flock -n 9 || echo $MESH_FENCING_TOKEN >> overlaps
echo $MESH_FENCING_TOKEN >> tokens
[ -e stay ] && mv stay staying && sleep 600
n=$(cat count); sleep "$1"; echo $((n + 1)) > "new-$$"; mv "new-$$" count
"""
"""The kernel keeps a file's lock for as long as any process of the command is left."""


@pytest.mark.slow
def test_eight_shells_never_overlap_while_peers_are_killed_and_frozen(tmp_path):
    (tmp_path / "count").write_text("0")
    chance, statuses, is_over = random.Random(1), [], False

    def add():
        while not is_over:
            # Some turns outlast the lease, so they depend on renewals.
            seconds = "7" if len(statuses) % 5 == 4 else "0.1"
            words = ("--ttl", "6", "--timeout", "20")
            command = ["sh", "-c", ADD, "add", seconds]
            with launched("lock", mesh, "file", *words, command=command, cwd=tmp_path) as shell:
                if (status := finish(shell, 10 * PATIENCE_S).status) not in (3, 4):
                    statuses.append(status)

    def until_more_are_added():
        done = statuses.count(0)
        until(lambda: statuses.count(0) >= done + 2, "more turns", 4 * PATIENCE_S)

    with local_mesh(tmp_path, 3) as mesh, ThreadPoolExecutor(8) as pool:
        shells = [pool.submit(add) for _ in range(8)]
        try:
            for peer in mesh.names():
                until_more_are_added()
                mesh.kill(peer)
                time.sleep(chance.uniform(1, 8))
                mesh.up()
                until_more_are_added()
                mesh.signal(peer, signal.SIGSTOP)
                time.sleep(chance.uniform(4, 10))
                mesh.signal(peer, signal.SIGCONT)
            # A holder whose whole mesh is frozen has to give up by its own clock.
            (tmp_path / "stay").touch()
            until((tmp_path / "staying").exists, "a holder that stays", 4 * PATIENCE_S)
            for number in (signal.SIGSTOP, signal.SIGCONT):
                for peer in mesh.names():
                    mesh.signal(peer, number)
                time.sleep(8)
            until_more_are_added()
        finally:
            is_over = True
        for shell in shells:
            shell.result()
    tokens = [int(each) for each in (tmp_path / "tokens").read_text().split()]
    assert not (tmp_path / "overlaps").exists()
    assert tokens == sorted(set(tokens))
    assert set(statuses) == {0, 125}
    assert statuses.count(0) <= int((tmp_path / "count").read_text()) <= len(tokens)
