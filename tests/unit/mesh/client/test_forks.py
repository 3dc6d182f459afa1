"""Clients that were open when their process forked: web servers that load first, process pools."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from protocols.tasks.commands import SubmitTasks
from tests.support.clients.fake_peer import FakePeer, running_peer

CHILDREN = """
import atexit, os, sys
from mesh import Client

client = Client(address=sys.argv[1])
atexit.register(client.close)
early = client.submit("sleep", seconds=0.2)
open_map = client.map("sleep", [{"seconds": each} for each in (0.2, 0.3, 0.01, 0.4)])
assert next(open_map) == 0.2

def in_children(*works):
    for work in works:
        if os.fork() == 0:
            os.write(1, f"{work()}\\n".encode())  # at once: a sibling writes, too
            os._exit(0)
    return [os.waitstatus_to_exitcode(os.wait()[1]) for _ in works]

"""
ASYNC = """
import asyncio, multiprocessing, sys
from mesh import AsyncClient

client = AsyncClient(address=sys.argv[1])

def child(name):
    async def main():
        return [await client.call("echo", name=name), await client.call("echo", name=name * 2)]
    return asyncio.run(main())

async def main():
    async with client:
        assert await client.call("echo", n=0) == {"n": 0}
        with multiprocessing.get_context("fork").Pool(2) as pool:
            for values in pool.map(child, ["a", "b"]):
                print(values)
        print(await client.call("echo", n=1))

asyncio.run(main())
"""


@pytest.fixture
def peer(tmp_path: Path) -> Iterator[FakePeer]:
    with running_peer(tmp_path) as running:
        yield running


def printed(program: str, peer: FakePeer) -> list[str]:
    """The lines of a program, sorted: its children are as quick as they like."""
    ended = subprocess.run(
        [sys.executable, "-W", "error", "-c", program, peer.socket],
        capture_output=True, text=True, check=False, timeout=60,
    )  # fmt: skip
    assert ended.returncode == 0, ended.stderr
    assert not ended.stderr
    return sorted(ended.stdout.splitlines())


def test_each_child_has_its_own_answers_and_the_parent_stays_connected(peer: FakePeer) -> None:
    program = """
def ask(name):
    return lambda: [client.submit("echo", name=name + each).result(20)["name"] for each in "12"]

assert in_children(ask("ann"), ask("bob")) == [0, 0]
print(client.submit("echo", name="cem").result(20)["name"])
"""
    lines = printed(CHILDREN + program, peer)
    assert lines == ["['ann1', 'ann2']", "['bob1', 'bob2']", "cem"]
    keys = [task.spec.key for task in peer.driver.tasks.values()]
    assert len(set(keys)) == len(keys) == 1 + 4 + 5
    assert peer.driver.executions == len(keys)


def test_a_child_goes_on_with_the_handles_and_maps_of_its_parent(peer: FakePeer) -> None:
    program = """
assert in_children(early.result, lambda: list(open_map)) == [0, 0]
print(early.result())
"""
    assert printed(CHILDREN + program, peer) == ["0.2", "0.2", "[0.3, 0.01, 0.4]"]
    assert peer.driver.executions == 5


def test_a_child_submits_nothing_that_its_parent_waits_for(peer: FakePeer) -> None:
    program = """
waiting = client.submit("sleep", seconds=0.1)
assert in_children(lambda: client.peers()) == [0]
"""
    printed(CHILDREN + program, peer)
    submitted = [len(c.tasks) for c in peer.driver.commands if isinstance(c, SubmitTasks)]
    assert sum(submitted) == 1 + 4 + 1


def test_an_async_client_is_connected_anew_in_the_loop_of_a_child(peer: FakePeer) -> None:
    assert printed(ASYNC, peer) == [
        "[{'name': 'a'}, {'name': 'aa'}]",
        "[{'name': 'b'}, {'name': 'bb'}]",
        "{'n': 1}",
    ]
    assert peer.driver.executions == 6
