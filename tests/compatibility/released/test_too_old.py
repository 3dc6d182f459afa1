"""Real processes of release 0.7 and of this one refuse each other, and those of 0.8 do not."""

import pytest

from mesh.local.workers.worker_command import EXIT_REFUSED, MODULE
from tests.support.processes.rig import until
from tests.support.releases.release import LATEST, NINTH, at_hand, mesh_folder, socket_of

pytestmark = [pytest.mark.processes, pytest.mark.slow]

AGENT = """
from mesh import Agent

agent = Agent("sage")


@agent.skill
def advise(topic: str) -> str:
    return topic
"""
EMBEDDED = """
import mesh
from sage import agent

with mesh.embedded(agent, dir="mesh"):
    pass
"""
OLD_WORKER = "the worker of the agent sage runs release 0.7 or older"
OLD_PEER = "the peer runs release 0.7 or older"


@pytest.fixture
def folder():
    with mesh_folder() as made:
        (made / "sage.py").write_text(AGENT)
        yield made


def says_once(ran, text):
    return ran.status and ran.err.count(text) == 1 and "Traceback" not in ran.err


def test_a_worker_of_that_release_ends_with_the_reason(folder):
    old, new = NINTH.at(folder), at_hand(folder)
    new.mesh("up", "--peers", "1", "--detach")
    local = old.run("-m", MODULE, "--socket", socket_of(folder, "peer-1"), "sage.py")
    assert local.status == EXIT_REFUSED
    assert says_once(local, OLD_WORKER), local.err
    token = new.mesh("invite", "--workers", "--skills", "*").rows[0]["token"]
    remote = old.mesh("worker", token, "--agents", "sage.py", expect=None)
    assert says_once(remote, OLD_WORKER), remote.err
    assert "advise" not in new.mesh("skills").out


@pytest.mark.parametrize("is_peer_older", [True, False])
def test_the_last_release_and_this_one_still_work_together(folder, is_peer_older):
    versions = LATEST.at(folder), at_hand(folder)
    peer, other = versions if is_peer_older else reversed(versions)
    peer.mesh("up", "--peers", "1", "--detach")
    token = other.mesh("invite", "--workers", "--skills", "*").rows[0]["token"]
    with other.running("-m", "mesh.cli", "worker", token, "--agents", "sage.py"):
        until(lambda: "advise" in other.mesh("skills").out, "the worker's skill")
        assert "tides" in other.mesh("call", "advise", "topic=tides").out
        assert "advise" in other.mesh("tasks").out


def test_a_peer_does_not_keep_starting_such_a_worker(folder):
    old, new = NINTH.at(folder), at_hand(folder)
    agents = ("--agents", "sage.py", "--python", str(old.python))
    ran = new.mesh("up", "--peers", "1", "--detach", *agents, expect=None)
    assert says_once(ran, OLD_WORKER), ran.err


def test_a_peer_of_that_release_can_only_be_stopped(folder):
    old, new = NINTH.at(folder), at_hand(folder)
    old.mesh("up", "--peers", "1", "--detach")
    token = old.mesh("invite", "--workers", "--skills", "*").rows[0]["token"]
    commands = [("peers",), ("tasks",), ("doctor",), ("call", "echo"), ("up", "--detach")]
    for words in (*commands, ("worker", token, "--agents", "sage.py")):
        ran = new.mesh(*words, expect=None)
        assert says_once(ran, OLD_PEER), (words[0], ran.err)
    local = new.run("-m", MODULE, "--socket", socket_of(folder, "peer-1"), "sage.py")
    assert says_once(local, OLD_PEER), local.err
    embedded = new.run("-c", f"import sys; sys.path.insert(0, '.')\n{EMBEDDED}")
    assert OLD_PEER in embedded.err.splitlines()[-1], embedded.err
    assert new.mesh("down").rows == [{"stopped": ["peer-1"], "killed": []}]
