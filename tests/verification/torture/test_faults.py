"""The faults are real, and a sandbox leaves nothing behind.

The scenes at the top run in a sandbox each, as
`python -m tests.verification.torture.test_faults SCENE FOLDER`.
"""

import json
import mmap
import os
import signal
import sqlite3
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.support.namespaces.network import add_switch
from tests.support.paths import ROOT
from tests.support.processes.rig import until
from tests.verification.torture import sandbox
from tests.verification.torture.disk import Disk, DiskError
from tests.verification.torture.host import SWITCH, Host

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.mounts]


def write_and_die(folder):
    """Makes synced and unsynced writes of each sort, and is killed with its files open."""
    database = sqlite3.connect(folder / "state.db", isolation_level=None)
    database.executescript(
        "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;"
        "CREATE TABLE writes (value); INSERT INTO writes VALUES ('synced');"
    )
    files = {}
    for name in ("appended", "overwritten", "mapped"):
        files[name] = os.open(folder / name, os.O_RDWR | os.O_CREAT)
        os.write(files[name], b"synced")
        os.fsync(files[name])
    os.fsync(os.open(folder, os.O_RDONLY))

    database.executescript("PRAGMA synchronous = NORMAL; INSERT INTO writes VALUES ('cached');")
    os.write(files["appended"], b" cached")
    os.pwrite(files["overwritten"], b"cached", 0)
    mmap.mmap(files["mapped"], 0)[:] = b"cached"
    os.kill(os.getpid(), signal.SIGKILL)


def survivors(folder, cuts_power):
    disk = Disk(folder / "disk.img", folder / "disk")
    if (child := os.fork()) == 0:
        write_and_die(disk.path)
    os.waitpid(child, 0)
    if cuts_power:
        disk.cut_power()
    disk.unmount()
    disk.mount()
    found = {name: (disk.path / name).read_text() for name in ("appended", "overwritten", "mapped")}
    rows = sqlite3.connect(disk.path / "state.db").execute("SELECT value FROM writes")
    return found | {"sqlite": [value for (value,) in rows]}


def after_a_power_cut(folder):
    return survivors(folder, cuts_power=True)


def after_a_kill(folder):
    return survivors(folder, cuts_power=False)


def cut_while_unmounted(folder):
    """The file system around the mount point is a disk of this scene's own."""
    outer = Disk(folder / "outer.img", folder / "outer")
    inner = Disk(folder / "inner.img", outer.path / "inner")
    inner.unmount()
    with pytest.raises(DiskError, match="not mounted"):
        inner.cut_power()
    return (outer.path / "file").write_text("still writable") > 0


LISTEN = """
import socket
with socket.socket(type=socket.SOCK_DGRAM) as listener:
    listener.bind(("", 9000))
    print(flush=True)
    print(listener.recv(100).decode())
"""
SEND = """
import socket, sys
socket.socket(type=socket.SOCK_DGRAM).sendto(sys.argv[2].encode(), (sys.argv[1], 9000))
"""


def first_datagrams_over_a_one_way_cut(folder):
    (folder / "disks").mkdir()
    add_switch(SWITCH)
    one, other = Host(folder, 1, []), Host(folder, 2, [])

    def python(host, *words):
        command = ["nsenter", f"--net=/run/netns/{host.name}", sys.executable, "-c", *words]
        return subprocess.Popen(command, stdout=subprocess.PIPE, text=True)

    listeners = [python(host, LISTEN) for host in (one, other)]
    for listener in listeners:
        listener.stdout.readline()
    one.lose_packets_to(other)
    assert python(one, SEND, other.address, "cut").wait() == 0
    assert python(other, SEND, one.address, "cut").wait() == 0
    one.deliver_all_packets()
    python(one, SEND, other.address, "healed").wait()
    return [listener.stdout.readline().strip() for listener in listeners]


def hold_a_disk(folder):
    Disk(folder / "disk.img", folder / "disk")
    subprocess.Popen(["sleep", "600"], start_new_session=True)
    print(flush=True)
    signal.pause()


def start_a_sandbox(folder):
    with sandbox.sandboxed(*command_of(hold_a_disk, folder)) as process:
        process.wait()


def command_of(scene, folder):
    return [
        sys.executable,
        "-m",
        "tests.verification.torture.test_faults",
        scene.__name__,
        str(folder),
    ]


def play(scene, folder):
    with sandbox.sandboxed(*command_of(scene, folder), stdout=subprocess.PIPE) as process:
        printed, _ = process.communicate(timeout=120)
    assert process.returncode == 0
    return json.loads(printed)


@pytest.fixture(autouse=True)
def _machine():
    if lacking := sandbox.missing():
        pytest.skip(f"the faults of `make torture` are not tested, because {lacking[0]}")


def test_a_power_cut_keeps_synced_writes_and_discards_the_others(tmp_path):
    assert play(after_a_power_cut, tmp_path) == {
        "appended": "synced",
        "overwritten": "synced",
        "mapped": "synced",
        "sqlite": ["synced"],
    }


def test_a_kill_alone_keeps_all_writes(tmp_path):
    assert play(after_a_kill, tmp_path) == {
        "appended": "synced cached",
        "overwritten": "cached",
        "mapped": "cached",
        "sqlite": ["synced", "cached"],
    }


def test_a_power_cut_never_hits_the_file_system_around_a_disk(tmp_path):
    assert play(cut_while_unmounted, tmp_path)


def test_a_cut_silently_loses_packets_in_one_direction_until_it_heals(tmp_path):
    assert play(first_datagrams_over_a_one_way_cut, tmp_path) == ["cut", "healed"]


@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGKILL], ids=lambda each: each.name)
def test_an_interrupted_sandbox_leaves_no_process_mount_or_loop_device(tmp_path, ending):
    def has_loop_device():
        command = ["losetup", "--associated", tmp_path / "disk.img"]
        return bool(subprocess.run(command, capture_output=True, check=True).stdout)

    def is_running(process):
        try:
            return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return False

    command = command_of(start_a_sandbox, tmp_path)
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE) as parent:
        try:
            parent.stdout.readline()
            inside = psutil.Process(parent.pid).children(recursive=True)
            assert "sleep" in [process.name() for process in inside]
            assert has_loop_device()
            assert not (tmp_path / "disk").is_mount()
        finally:
            parent.send_signal(ending)
    until(lambda: not any(map(is_running, inside)), "the sandbox's processes to end")
    until(lambda: not has_loop_device(), "the loop device to be released")


if __name__ == "__main__":
    print(json.dumps(globals()[sys.argv[1]](Path(sys.argv[2]))))
