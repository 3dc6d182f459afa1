"""The command line calls, lists, shows, cancels and deletes actors on real peers."""

import re

import pytest

from tests.support.processes.rig import local_mesh, until
from tests.support.web import conversations


@pytest.mark.slow
def test_an_operator_finds_a_stuck_actor_and_deletes_it(tmp_path):
    with local_mesh(tmp_path, 3, [conversations.__file__]) as mesh:
        assert mesh.cli("call", "chat", "customer=-42", "text=hello").row["result"] == 1
        with mesh.client() as client:
            view = client.options(key="m-1")
            stuck, other = (view.submit("chat", customer=n, text="hold").id for n in (-42, 7))
            queued = client.submit("chat", customer=-42, text="hello?").id
        first = mesh.cli("actors", "support", "--limit", "1")
        assert first.row.items() >= {"key": "-42", "busy": True, "queued": 1}.items()
        cursor = re.search(r"--after (\S+)`", first.err)[1]
        assert mesh.cli("actors", "--after", cursor).row["key"] == "7"
        assert len(mesh.cli("actors", "--all", "--limit", "1").rows) == 2
        shown = mesh.cli("actors", "show", "support", "-42").row
        assert (shown["holder"], shown["queue"]) == (stuck, [queued])
        assert len(mesh.cli("tasks", "--actor", "support", "-42").rows) == 3

        assert "unfinished turns" in mesh.cli("actors", "rm", "support", "-42", expect=1).err
        assert "--actor" in mesh.cli("cancel", "--key", "m-1", expect=2).err
        cancelled = mesh.cli("cancel", "--actor", "support", "-42").rows
        assert [row["task"] for row in cancelled] == [queued, stuck]
        assert mesh.cli("cancel", "--key", "m-1").row["task"] == other
        until(lambda: not mesh.cli("actors", "show", "support", "-42").row["busy"], "a free key")
        assert mesh.cli("actors", "rm", "support", "-42").row["actor"] == "support"
        assert mesh.cli("actors").row["key"] == "7"

        for name in mesh.names()[1:]:
            mesh.kill(name)
        assert "partitions 0-" in mesh.cli("actors", "--all", expect=4).err
