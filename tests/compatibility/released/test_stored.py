"""What people stored with a release opens whole, and what they wrote for it keeps working."""

import json
import socket
import subprocess
import sys
import time

import pytest

from mesh import Client
from tests.compatibility.released.json_keys import differences, missing, shape
from tests.support.releases.release import (
    LATEST,
    PROGRAMS,
    RELEASES,
    at_hand,
    mesh_folder,
    socket_of,
)

pytestmark = pytest.mark.processes
PEERS = 4
PATIENCE_S = 60
LOOKING = [
    ("peers",),
    ("tasks",),
    ("task", "{done}"),
    ("why", "{done}"),
    ("why", "{family}"),
    ("trace", "{family}"),
    ("board", "get", "tides/dover"),
    ("board", "ls"),
    ("board", "sense", "mark"),
    ("board", "sql", "select * from entries"),
    ("board", "sql", "select * from tasks"),
    ("board", "sql", "select * from attempts"),
    ("board", "events", "--kind", "tasks"),
    ("board", "strong", "get", "leader"),
    ("blob", "ls"),
    ("electors", "ls"),
    ("issuer", "ls"),
    ("logs",),
    ("top", "--once"),
    ("verify", "decision.certificate"),
]
"""Verbs that only look on, each with the keys of its ``--json``."""
FAILING = [
    ("call", "refuse", "text=this"),
    ("call", "nobody-has-it"),
    ("call", "shout", "text:=5"),
    ("call", "shout", "--no-such-flag"),
    ("task", "no-such-task"),
    ("task", "{running}", "--wait", "--timeout", "0.1"),
    ("board", "get", "absent"),
    ("peers", "--dir", "nowhere"),
]
"""Commands that fail, each with an exit status that scripts rely on."""


def shapes(version, left):
    """The keys that each verb prints."""
    return {command: shape(ran.rows) for command, ran in run_all(version, LOOKING, left, 0)}


def statuses(version, left):
    """The exit status of each command that fails."""
    return {command: ran.status for command, ran in run_all(version, FAILING, left, None)}


def run_all(version, commands, left, expect):
    said = [[word.format(**left["tasks"]) for word in words] for words in commands]
    for words, ran in zip(commands, version.commands(said), strict=True):
        assert expect in (None, ran.status), f"{words}: {ran}"
        yield " ".join(words), ran


class Stored:
    """A mesh folder that a release wrote, and what the release said of it.

    Attributes:
        left: what `store.py` left: the ids of tasks, a blob, the token of a lease.
        seen: what the release's `look.py` saw.
        shapes: the keys that the release's verbs printed.
        statuses: the exit statuses of the release's commands that failed.
        revoked: the name of a peer that was revoked.
    """

    def __init__(self, release, folder):
        self.release = release
        self.folder = folder
        older = release.at(folder)
        agents = str(PROGRAMS / "keeper.py")
        older.mesh("up", "--peers", str(PEERS), "--agents", agents, "--detach")
        self.left = older.program("store.py")
        self.revoked = f"peer-{PEERS}"
        older.mesh("revoke", self.revoked)
        self.statuses = statuses(older, self.left)
        self.seen = older.program("look.py", json.dumps(self.left))
        self.shapes = shapes(older, self.left)


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(
            (release, how),
            id=f"{release.commit}-{how}",
            marks=() if (release, how) == (LATEST, "down") else pytest.mark.slow,
        )
        for release in RELEASES
        for how in ("down", "kill -9")
    ],
)
def stored(request):
    release, how = request.param
    with mesh_folder() as folder:
        found = Stored(release, folder)
        release.at(folder).stop(how)
        at_hand(folder).mesh("up", "--detach")
        yield found


def test_everything_is_there(stored):
    seen = at_hand(stored.folder).program("look.py", json.dumps(stored.left))
    assert list(differences(seen, stored.seen)) == []


def test_who_was_revoked_stays_out(stored):
    states = {peer["name"]: peer["state"] for peer in at_hand(stored.folder).mesh("peers").rows}
    assert states.pop(stored.revoked) == "revoked"
    assert set(states.values()) == {"alive"}


def test_a_lease_is_held_by_its_token(stored):
    renewed = at_hand(stored.folder).mesh(
        "board", "strong", "renew", "printer", str(stored.left["token"]), "--ttl", "80000"
    )
    assert renewed.rows[-1]["token"] == stored.left["token"]


def test_verbs_print_the_keys_that_scripts_read(stored):
    found = shapes(at_hand(stored.folder), stored.left)
    lacks = {verb: list(missing(stored.shapes[verb], found[verb])) for verb in stored.shapes}
    assert {verb: keys for verb, keys in lacks.items() if keys} == {}


def test_commands_that_fail_exit_with_the_same_status(stored):
    assert 0 not in stored.statuses.values()
    assert statuses(at_hand(stored.folder), stored.left) == stored.statuses


EXPECTED = {
    "handle": ["ONE", "done", True],
    "options": "TWO",
    "key": True,
    "map": True,
    "unordered": list(range(50)),
    "failed": ["TaskFailed", "NoRetry"],
    "unknown": ["Refused", "UnknownSkill"],
    "invalid": ["Refused", "InvalidInput"],
    "nested": ["A", "B"],
    "written": "Written",
    "board": [1, 2, ["x"]],
    "changed": "s/a",
    "strong": True,
    "blob": "bytes",
    "decided": "42",
    "peers": True,
    "why": True,
}
EXPECTED_ASYNC = {
    "handle": "ONE",
    "options": "TWO",
    "map": True,
    "failed": "NoRetry",
    "board": [[1, 2], "register"],
    "blob": "bytes",
    "task": "done",
}


@pytest.mark.parametrize("is_own_client", [False, True], ids=["at hand", "its own client"])
def test_programs_go_on_working(stored, is_own_client):
    version = stored.release.at if is_own_client else at_hand
    with Client(address=socket_of(stored.folder, "peer-1")) as client:
        for key in ("s/a", "s/n", "s/set"):
            client.board.delete(key)
        client.board.strong.transaction(writes={"t": None})
    assert version(stored.folder).program("sync_calls.py") == EXPECTED
    assert version(stored.folder).program("async_calls.py") == [EXPECTED_ASYNC] * 2


def test_agents_and_clients_of_sockets_and_json_go_on_working(stored):
    address = socket_of(stored.folder, "peer-1")
    example = stored.release.source / "docs" / "examples" / "plain_agent.py"
    agent = subprocess.Popen([sys.executable, "-S", str(example), address])
    try:
        ends = time.monotonic() + PATIENCE_S
        while (ended := say(address, "reverse", {"text": "stressed"}))["type"] == "refused":
            assert ended["kind"] == "UnknownSkill", ended
            assert time.monotonic() < ends, "the agent was not heard of"
        (task,) = ended["tasks"]
        assert (task["state"], task["value"]) == ("done", "desserts")
    finally:
        agent.kill()
        agent.wait()


def say(address, skill, inputs):
    """One call in lines of JSON, as `docs/examples/call.sh` makes it."""
    with socket.socket(socket.AF_UNIX) as peer:
        peer.settimeout(PATIENCE_S)
        peer.connect(address)
        hello = {"type": "hello", "role": "client", "name": "plain"}
        submit = {"type": "submit", "request": 1, "skill": skill, "inputs": [inputs]}
        peer.sendall("".join(f"{json.dumps(each)}\n" for each in (hello, submit)).encode())
        with peer.makefile() as lines:
            for line in lines:
                heard = json.loads(line)
                if heard["type"] in ("settled", "refused"):
                    return heard
    raise AssertionError("the peer hung up")


def test_what_ran_and_waited_goes_on_and_ends(stored):
    version = at_hand(stored.folder)
    version.mesh("board", "put", "go", "1")
    tasks = stored.left["tasks"]
    for name, result in (("running", "held on"), ("waiting", "up again")):
        ended = version.mesh("task", tasks[name], "--wait", "--timeout", str(PATIENCE_S)).rows[-1]
        assert (ended["state"], ended["result"]) == ("done", result)
    assert version.mesh("redrive", tasks["dead"]).rows[-1]["redriven"] == [tasks["dead"]]
