"""The calls that a voter's command makes with `mesh` stay at its elector, and name sources."""

import sys

import pytest

from tests.support.processes.rig import AGENTS, local_mesh, until
from tests.system.processes.commands.launching import offered

pytestmark = [pytest.mark.processes, pytest.mark.slow]


def test_a_commands_calls_and_votes_are_those_of_its_voter(tmp_path):
    with local_mesh(tmp_path / "mesh", 4, [str(AGENTS / "jury.py")]) as mesh:
        script = f"{sys.executable} -m mesh.cli $(cat) --dir {mesh.path} >/dev/null && echo yes"
        with (
            offered(mesh, "voter", "--vote", "--stdin", "words", command=script),
            offered(mesh, "registry", command="echo yes") as registry,
            mesh.client() as client,
        ):
            until(lambda: len(hosts_of(mesh, "voter")) == 4, "the voters")

            def vote(words):
                return client.decide("voter", {"words": words}, independent=True)

            for words in ("call look_up claim:=1", "call judge claim:=1", "decide judge claim:=1"):
                decision = vote(words)
                assert (decision.status, decision.choice) == ("certified", "yes"), (words, decision)
                assert all(each == [peer] for peer, each in decision.sources.items())
            calls = [client.task(it["task"]) for it in client.tasks(skill="judge")]
            assert calls
            assert not any(it["parent"] or it.get("owner") for it in calls)

            decision = vote("call registry")
            assert not decision.is_certified
            assert all(registry.peer in each for each in decision.sources.values())
            assert not vote("call look_up claim:=1 --key shared").is_certified


def hosts_of(mesh, skill):
    return next((row["hosts"] for row in mesh.cli("skills").rows if row["skill"] == skill), ())
