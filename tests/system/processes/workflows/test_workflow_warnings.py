"""A workflow's warnings in `mesh why` and `mesh doctor`, on real peers."""

import pytest

from tests.support.processes.rig import finish, local_mesh, start_cli, until
from tests.support.web import travel


@pytest.mark.slow
def test_the_warning_of_an_ended_run_at_another_peer_is_shown_as_text(tmp_path):
    with local_mesh(tmp_path, 2, [travel.__file__]) as mesh, mesh.client("peer-2") as client:

        def findings():
            rows = mesh.cli("doctor", expect=None).rows
            return [row for row in rows if row["check"] == "workflows"]

        assert [row["level"] for row in findings()] == ["ok"]
        run = client.submit("drifts", text="\x1b[2J\u202e\nforged")
        until(lambda: client.task(run.id)["state"] == "waiting", "it to be suspended")
        client.send(run.id, "go", "on")
        assert run.result(60) == "on"

        (warning,) = mesh.cli("why", run.id).row["warnings"]
        (finding,) = findings()
        assert (finding["subject"], finding["level"]) == ("drifts@1", "warning")
        assert warning in finding["found"]
        assert run.id in finding["remedy"]
        for words in (("why", run.id), ("doctor",)):
            with start_cli(*words, "--dir", str(mesh.path)) as process:
                printed = finish(process).out
            assert "forged" in printed
            assert not any(each in printed for each in ("\x1b", "\u202e", "\nforged"))
