"""A graph in which release 0.6 has stored "no" goes on by its own rules, unlike a new one."""

import pytest

from mesh import Client
from tests.compatibility.released.forms import upgraded
from tests.compatibility.released.work.flows import PATIENCE_S, result_of
from tests.support.processes.rig import until
from tests.support.releases.release import EIGHTH, PROGRAMS, at_hand, mesh_folder, socket_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]


def refused(version):
    """Answers the first question, and returns the task and the id of its second question."""
    task = version.mesh("submit", "letter", "first=").rows[0]["task"]

    def question(text):
        def ids():
            rows = version.mesh("questions").rows
            return [row["id"] for row in rows if (row["task"], row["question"]) == (task, text)]

        until(ids, text, PATIENCE_S)
        return ids()[0]

    version.mesh("answer", question("Send it?"), "no")
    return task, question("Send a copy?")


def test_a_graph_that_has_stored_no_goes_on_by_its_own_rules():
    with mesh_folder() as folder:
        agents = [PROGRAMS / "open_runs/letters.py"]
        old, old_question = upgraded(EIGHTH, folder, agents, refused)
        new, new_question = refused(at_hand(folder))
        with Client(address=socket_of(folder, "peer-1")) as client:
            client.answer(old_question, "deny")
            client.answer(new_question, "deny")
            expected = {"first": "no", "second": "deny", "sent": [False, False]}
            assert result_of(client, old) == expected
            until(lambda: client.task(new)["state"] == "dead", "the new run to stop", PATIENCE_S)
            assert client.task(new)["error"]["kind"] == "InvalidWorkflow"
