"""Clients of a real mesh in programs that fork, and a crowd of them that meets a paused peer."""

import signal
import subprocess
import sys
import threading
import time

import pytest

from tests.support.processes.rig import LocalMesh

CROWD = 300
SERVER = """
import os, sys
from mesh import Client

client = Client(sys.argv[1])
client.board.put("forks/0", "parent")
blob = client.blobs.put(b"z" * 3_000_000)
changes = client.board.watch("forks/", since="")
assert next(changes).key == "forks/0"
for name in "abc":
    if os.fork() == 0:
        client.board.put(f"forks/{name}", name)
        client.board.increment("children")
        seen = set()
        while len(seen) < 3:
            seen.add(next(changes).key)
        assert client.blobs.get(blob) == b"z" * 3_000_000
        assert client.call("echo", name=name) == {"name": name}
        os._exit(0)
assert [os.wait()[1] for _ in "abc"] == [0, 0, 0]
assert client.board.get("children") == 3
assert client.call("echo", name="parent") == {"name": "parent"}
client.close()
"""


@pytest.mark.slow
def test_children_share_the_blackboard_and_blobs_and_no_connection(probes: LocalMesh) -> None:
    program = [sys.executable, "-W", "error", "-c", SERVER, str(probes.path)]
    ended = subprocess.run(program, capture_output=True, text=True, check=False, timeout=60)
    assert (ended.returncode, ended.stderr) == (0, "")


@pytest.mark.slow
def test_a_crowd_that_comes_while_its_peer_is_paused_is_let_in(probes: LocalMesh) -> None:
    homes: list[str] = []

    def connect() -> None:
        with probes.client("peer-1") as client:
            homes.append(client.home)

    threads = [threading.Thread(target=connect) for _ in range(CROWD)]
    probes.signal("peer-1", signal.SIGSTOP)
    for thread in threads:
        thread.start()
    time.sleep(0.5)  # the pause itself
    probes.signal("peer-1", signal.SIGCONT)
    for thread in threads:
        thread.join()
    assert homes == ["peer-1"] * CROWD
