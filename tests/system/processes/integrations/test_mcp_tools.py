"""`agent.add_mcp` with a server of the official SDK, on real peers."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys

import psutil
import pytest

from mesh import Agent, MeshError, Refused, TaskFailed
from tests.support.processes.rig import AGENTS, PATIENCE_S, local_mesh, until

SERVER = [sys.executable, str(AGENTS / "till_server.py")]
KEY = "a-key-that-no-log-may-hold"


@contextlib.contextmanager
def mesh_with(folder, peers, server, loop="asyncio", **how):
    file = folder / "shopkeeper.py"
    file.write_text(
        f"from mesh import Agent\nagent = Agent('till', loop={loop!r})\n"
        f"agent.add_mcp({server!r}, **{how!r})\n"
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MESH_SECRET_TILL", KEY)
        with local_mesh(folder, peers, [str(file)]) as mesh:
            yield mesh


@pytest.fixture(scope="module")
def till(tmp_path_factory):
    env = {"KEY": "${secret:till}", "BROKEN": "broken"}  # a path beside the agent's file
    with mesh_with(tmp_path_factory.mktemp("till"), 1, SERVER, env=env) as mesh:
        yield mesh


@pytest.fixture
def client(till):
    with till.client() as client:
        yield client.options(deadline=2 * PATIENCE_S)


def half_way(client, tool, ledger):
    """A call that its server has begun, and the pids that it noted."""
    handle = client.submit(tool, ledger=str(ledger))
    until(lambda: ledger.exists() and ledger.read_text(), f"{tool} to begin")
    return handle, [int(pid) for pid in ledger.read_text().split()]


def is_gone(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def kill_idle_server(client):
    server = psutil.Process(client.call("about")["pid"])
    guard = server.ppid()
    server.kill()
    until(lambda: not psutil.pid_exists(guard), "the worker to see its server's end")
    return server.pid


def test_tools_are_skills_with_their_own_schemas(client):
    assert client.call("price", name="tea", count=2) == [{"name": "tea", "cents": 5}] * 2
    with pytest.raises(Refused, match="integer"):
        client.call("price", name="tea", count="two")
    assert client.call("label", ctx="007") == "007"
    assert client.call("label", ctx="tea", picture=True) == [
        {"type": "text", "text": "tea"},
        {"type": "image", "data": "cG5n", "mimeType": "image/png"},
    ]


@pytest.mark.parametrize(
    ("tool", "inputs", "text"),
    [("price", {"name": "moon"}, "not for sale"), ("label", {"ctx": ""}, "no text")],
)
def test_a_tools_error_is_told_and_not_tried_again(client, tool, inputs, text):
    with pytest.raises(TaskFailed, match=f"failed after 1 attempt: ToolFailed: .*{text}"):
        client.call(tool, **inputs)


def test_a_server_gets_its_secret_alone_and_no_log_does(till, client):
    lengths = client.call("about")
    assert lengths["KEY"] == len(KEY)
    assert "MESH_SECRET_TILL" not in lengths
    until(lambda: "the key is" in till.tails(), "the server's line in the worker's log")
    assert KEY not in till.tails()


@pytest.mark.parametrize("tool", ["count", "charge"])
def test_progress_comes_from_the_server_and_a_cancellation_reaches_it(client, ledger, tool):
    handle, (pid,) = half_way(client, tool, ledger)
    until(lambda: "half-way" in str(client.task(handle.id)["progress"]), "its progress")
    handle.cancel()
    until(lambda: "cancelled" in ledger.read_text(), "the tool to stop")
    assert client.call("about")["pid"] == pid


def test_a_tool_that_timed_out_is_not_called_again(client, ledger):
    client.call("about")
    with pytest.raises(TaskFailed, match="OutcomeUnknown"):
        client.options(timeout=2).call("charge", ledger=str(ledger))
    assert sum(map(str.isdigit, ledger.read_text().split())) <= 1


def check_a_kill_half_way(client, folder, after_kill=lambda: None):
    charge, (pid,) = half_way(client, "charge", folder / "charged")
    count, _ = half_way(client, "count", folder / "counted")
    os.kill(pid, signal.SIGKILL)
    after_kill()
    (folder / "charged.gate").touch()
    (folder / "counted.gate").touch()
    assert count.result(PATIENCE_S) == "through"
    with pytest.raises(TaskFailed, match=r"OutcomeUnknown: .*charge.*was lost.*idempotent="):
        charge.result(PATIENCE_S)
    assert len((folder / "counted").read_text().split()) == 2
    assert len((folder / "charged").read_text().split()) == 1


def test_a_killed_server_is_started_again_and_only_idempotent_calls_are_repeated(client, tmp_path):
    check_a_kill_half_way(client, tmp_path)


@pytest.mark.slow
def test_a_server_that_died_between_calls_costs_no_attempt(client):
    before = kill_idle_server(client)
    assert client.options(retries=0).call("about")["pid"] != before


@pytest.mark.slow
def test_a_call_that_never_reached_its_server_is_tried_again(till, client):
    kill_idle_server(client)
    broken = till.path.parent / "broken"
    broken.touch()
    with pytest.raises(TaskFailed, match=r"2 attempts: ServerUnavailable.*drawer is stuck") as dead:
        client.options(retries=1).call("label", ctx="tea")
    broken.unlink()
    client.redrive(dead.value.task)
    until(lambda: client.task(dead.value.task)["result"] == "tea", "its result")


@pytest.mark.slow
def test_a_killed_peer_leaves_no_server_and_no_other_repeats_its_call(tmp_path, ledger):
    with mesh_with(tmp_path, 3, SERVER) as mesh, mesh.client() as client:
        handle, pids = half_way(client, "seize", ledger)
        mesh.kill(client.task(handle.id)["peer"])
        until(lambda: all(map(is_gone, pids)), "the server, its guard and its child to end")
        with pytest.raises(TaskFailed, match="OutcomeUnknown"):
            handle.result(PATIENCE_S)
        assert len(ledger.read_text().splitlines()) == 1
        other = client.call("about")["pid"]
    until(lambda: is_gone(other), "a server to end with its mesh")


@pytest.mark.slow
def test_a_server_at_a_url_takes_a_secret_header_and_may_be_killed(tmp_path):
    def start():
        number = listener.fileno()
        process = subprocess.Popen([*SERVER, str(number), KEY], pass_fds=[number])
        stack.enter_context(process)
        stack.callback(process.kill)

    with socket.create_server(("127.0.0.1", 0)) as listener, contextlib.ExitStack() as stack:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/mcp"
        start()
        with pytest.raises(MeshError, match=r"HTTP 401.*headers=") as refused:
            Agent("a").add_mcp(f"{url}?token=a-wrong-one")
        assert "a-wrong-one" not in str(refused.value)
        with pytest.raises(MeshError, match="MESH_SECRET_ABSENT"):
            Agent("a").add_mcp(url, headers={"Authorization": "${secret:absent}"})
        headers = {"Authorization": "Bearer ${secret:till}"}
        with mesh_with(tmp_path, 1, url, "trio", headers=headers) as mesh, mesh.client() as client:
            check_a_kill_half_way(client, tmp_path, start)
            stack.close()
            listener.close()
            with pytest.raises(TaskFailed, match="3 attempts: ServerUnavailable"):
                client.call("about")


def test_tools_are_chosen_named_and_limited():
    agent, before = Agent("a"), set(psutil.Process().children())
    handlers = agent.add_mcp(
        SERVER, tools=["c*", "price"], prefix="till_", idempotent="charge", timeout=5,
        each={"price": {"name": "cost", "timeout": 1}},
    )  # fmt: skip
    assert set(psutil.Process().children()) <= before, "listing keeps no server"
    skills = list(agent.skills.values())
    assert [skill.function for skill in skills] == handlers
    assert [(skill.name, skill.timeout, skill.is_workflow) for skill in skills] == [
        ("cost", 1, True), ("till_charge", 5, False), ("till_count", 5, True),
    ]  # fmt: skip
    assert skills[0].description == "What things cost."
    assert json.loads(skills[0].declaration().output_schema)["anyOf"][0]["type"] == "array"


@pytest.mark.slow
def test_tools_run_in_a_mesh_in_memory():
    from mesh.testing import LocalMesh

    agent = Agent("a")
    price, _ = agent.add_mcp(SERVER, tools=["price", "about"])
    with LocalMesh(agents=agent) as mesh:
        assert mesh.client.call(price, name="tea") == [{"name": "tea", "cents": 5}]
        kill_idle_server(mesh.client)


ENDLESS = """
import json, sys
for line in sys.stdin:
    asked = json.loads(line)
    hello = {"protocolVersion": "2024-11-05", "capabilities": {"tools": {}},
             "serverInfo": {"name": "old", "version": "1"}}
    known = {"initialize": hello, "tools/list": {"tools": [], "nextCursor": "more"}}
    result = known.get(asked["method"])
    answer = {"result": result} if result else {"error": {"code": -32601, "message": "unknown"}}
    if "id" in asked:
        print(json.dumps({"jsonrpc": "2.0", "id": asked["id"], **answer}), flush=True)
"""


@pytest.mark.parametrize(
    ("server", "how", "text"),
    [
        ("", {}, "a command, or a URL"),
        ("ws://127.0.0.1", {}, "a command, or a URL"),
        ("no-such-program --flag", {}, "cannot run no-such-program: No such file"),
        ("sh -c 'echo no licence >&2; exit 3'", {}, "no licence . sh ended with status 3"),
        ("sh -c 'cat >/dev/null; true'", {"start_timeout": 0.2}, "start_timeout=0.2"),
        ("true", {"env": {"A": "${secret:absent}"}}, "MESH_SECRET_ABSENT"),
        ("true", {"env": {"PORT": 80}}, "the value of PORT must be a string"),
        ("true", {"cwd": "nowhere"}, "nowhere"),
        ("true ${secret:till}", {}, "put secrets into env="),
        ("true", {"headers": {"A": "b"}}, "a command takes env="),
        ([sys.executable, "-c", ENDLESS], {}, "over 100 pages"),
        (
            SERVER,
            {"tools": "prize"},
            "'prize', which is not one of the tools; the tools are: price, label",
        ),
    ],
)
def test_what_cannot_work_says_why(server, how, text):
    with pytest.raises((MeshError, TypeError, ValueError), match=text):
        Agent("a").add_mcp(server, **how)


def test_media_beside_structured_content_is_reported_or_returned(till, client, tmp_path):
    item = {"name": "tea", "cents": 5}
    task = client.submit("graph")
    assert task.result() == item
    until(lambda: "media=True" in till.cli("logs", "--task", task.id).out, "the warning")
    with (
        mesh_with(tmp_path, 1, SERVER, tools=["graph", "label"], media=True) as mesh,
        mesh.client() as other,
    ):
        image = {"type": "image", "data": "cG5n", "mimeType": "image/png"}
        assert other.call("graph") == {"result": item, "media": [image]}
        assert other.call("label", ctx="tea", picture=True) == {"result": "tea", "media": [image]}
        assert other.call("label", ctx="tea") == {"result": "tea", "media": []}


def test_a_tool_declares_no_more_than_peers_take():
    from mcp.types import Tool

    from mesh.integrations.mcp import values
    from protocols.tasks.skill_specs import SKILL_SPEC_LIMIT

    def schemas(**parts):
        schema = {"type": "object", **parts}
        return values.schemas_of(Tool(name="a", input_schema=schema, output_schema=schema))

    anything = ('{"type":"object"}', "{}")
    assert schemas(description="x" * values.INPUT_SCHEMA_LIMIT) == anything
    assert schemas(properties={"a": {"$ref": "#/nowhere"}}) == anything
    assert schemas(**{"x-mesh": {"workflow": True}})[0] == anything[0]
    wordy = values.description_of(Tool(name="a", input_schema={}, description="€" * 50_000))
    schema_bytes = values.INPUT_SCHEMA_LIMIT + values.OUTPUT_SCHEMA_LIMIT
    assert len(wordy.encode()) + schema_bytes < SKILL_SPEC_LIMIT


def test_without_the_extra_it_says_how_to_install_it():
    code = "import sys, mesh; sys.modules['mcp'] = None; mesh.Agent('a').add_mcp('true')"
    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert "pip install 'stigmesh[mcp]'" in ran.stderr.splitlines()[-1]
