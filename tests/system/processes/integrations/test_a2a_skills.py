"""`agent.add_a2a` on real peers, which are killed, against a server of the official SDK."""

import pytest
from starlette.responses import Response

from mesh import Restart
from tests.support.frameworks.a2a_server import TRANSPORTS, serving, silence
from tests.support.processes.rig import PATIENCE_S, local_mesh, until

pytestmark = pytest.mark.slow
TOKEN = "a-token-that-no-file-may-hold"


@pytest.mark.parametrize(
    ("transport", "loop"), list(zip(TRANSPORTS, ["asyncio", "trio"], strict=True))
)
def test_remote_tasks_are_picked_up_after_kill_9(tmp_path, monkeypatch, transport, loop):
    monkeypatch.setenv("MESH_SECRET_FAR", TOKEN)
    how = {"transport": transport, "headers": {"Authorization": "Bearer ${secret:far}"}}
    file = tmp_path / "far.py"
    with serving() as server:
        file.write_text(
            f"from mesh import Agent\nagent = Agent('far', loop={loop!r})\n"
            f"agent.add_a2a({server.url!r}, **{how!r})\n"
        )
        with local_mesh(tmp_path, 3, [str(file)]) as mesh:
            with mesh.client() as client:
                asking = client.submit("far_ask", text="asking").id
                until(client.questions, "the question")
                watched = client.submit("far_slow", text="watched").id
                assert next(client.handle(watched).stream()).value == "watched"
                server.after["SendMessage"] = [silence]
                unrecorded = client.submit("far_slow", text="unrecorded").id
                until(lambda: len(server.messages) == 3, "the message that gets no reply")
            mesh.kill_all()
            mesh.up()
            with mesh.client() as client:
                unwanted = client.submit("far_slow", text="unwanted")
                next(unwanted.stream())
                unwanted.cancel()
                until(lambda: server.cancelled, "the cancellation")
                assert server.cancelled == [server.messages[3].task_id]

                parts = client.stream("far_slow", text="live")
                edits = client.stream("far_edit", text="draft")
                assert (next(parts), next(edits)) == ("live", "draft")
                server.last_gate.clear()
                server.gate.set()
                assert (next(parts), next(edits), next(edits)) == ("more", Restart(), "more")
                server.last_gate.set()
                assert [*parts, *edits] == []

                until(client.questions, "the question")
                client.answer(client.questions()[0]["id"], "enough")
                assert client.handle(asking).result(PATIENCE_S) == ["asking", "enough"]
                assert client.handle(watched).result(PATIENCE_S) == ["watched", "more"]
                assert client.handle(unrecorded).result(PATIENCE_S) == ["unrecorded", "more"]
        assert server.count("SendMessage") == 7
        assert server.count("SubscribeToTask")
        assert {headers["authorization"] for _, headers in server.requests} == {f"Bearer {TOKEN}"}
    stored = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert not [path for path in stored if TOKEN.encode() in path.read_bytes()]


def test_only_the_very_first_start_needs_the_agent(tmp_path):
    file, refusals = tmp_path / "far.py", [Response(status_code=401)] * 500
    with serving() as server:
        file.write_text(
            f"from mesh import Agent\nagent = Agent('far')\nagent.add_a2a({server.url!r})\n"
        )
        with local_mesh(tmp_path, 1, [str(file)]) as mesh:
            mesh.down()
            server.before = {"card": [silence] * 9, "GetTask": refusals}
            mesh.cli("up", "--detach")
            with mesh.client() as client:
                call = client.submit("far_slow", text="tea")
                until(lambda: "HTTP 401" in mesh.cli("task", call.id).out, "the reason shows")
                server.before = {"card": refusals}
                server.gate.set()
                assert call.result(PATIENCE_S) == ["tea", "more"]
            mesh.down()
            (saved,) = mesh.path.glob("cards/*")
            saved.unlink()
            error = mesh.cli("up", "--detach", expect=2).err
            assert "card=" in error
            assert "Traceback" not in error
