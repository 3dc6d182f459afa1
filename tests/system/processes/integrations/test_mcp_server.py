"""`mesh mcp` on real peers, as the official SDK's client sees it."""

import json
from urllib.parse import urlsplit

import anyio
import pytest

from tests.support.frameworks.mcp_client import (
    MODES,
    OFFICE,
    connect,
    error,
    on_asyncio,
    over_stdio,
    served,
    tools_of,
    unknown,
    value,
)
from tests.support.processes.rig import PATIENCE_S, local_mesh, until


@pytest.fixture(scope="module")
def office(tmp_path_factory):
    with local_mesh(tmp_path_factory.mktemp("office"), 1, [OFFICE]) as mesh:
        yield mesh


@pytest.fixture(scope="module")
def url(office):
    with served(office, "--skill", "[!v]*", "--budget", "tokens=100") as told:
        yield told["url"]


def status_code(url, padding=0, **headers):
    import httpx

    hello = {
        "protocolVersion": "2025-06-18",
        "capabilities": {},
        "clientInfo": {"name": "test" + " " * padding, "version": "1"},
    }
    body = {"jsonrpc": "2.0", "id": 1, "method": "initialize", "params": hello}
    headers["accept"] = "application/json, text/event-stream"
    return httpx.post(
        url, json=body, headers=headers, trust_env=False, timeout=PATIENCE_S
    ).status_code


@pytest.mark.parametrize("mode", MODES)
@on_asyncio
async def test_a_short_skill_is_a_tool_with_its_schema(url, mode):
    async with connect(url, mode=mode) as client:
        tools = await tools_of(client)
        assert tools["add"].input_schema["required"] == ["a"]
        kinds = tools["answer"].input_schema["properties"]["value"]["anyOf"]
        assert {"type": "array", "items": {}} in kinds
        assert tools["add"].description == "Adds two numbers."
        assert "start_archive" in tools, "long by its timeout"
        assert "x-mesh" not in tools["start_publish"].input_schema
        assert await value(client, "add", a=2, b=3) == {"result": 5}
        said = await client.call_tool("call_status", {"text": '007 "ü" {x}'})
        assert said.content[0].text == '007 "ü" {x}'
        assert await value(client, "badge") == {"code": "[sensitive]"}


@on_asyncio
async def test_errors_say_what_to_mend_and_nothing_of_the_host(url):
    async with connect(url) as client:
        assert "integer" in await error(client, "add", a="two")
        assert "Invalid" in await error(client, "add", a=10**30)
        assert "did you mean start_publish" in await unknown(client, "publish")
        assert "`run`" in await error(client, "status")
        assert "UnknownRun" in await error(client, "status", run="nonsense")
        assert "InvalidInput" in await error(client, "answer", question="", value=1)
        jammed = await error(client, "jam")
        assert jammed.startswith("RuntimeError: out of paper\nin tray 2")
        assert "office.py" not in jammed


@pytest.mark.parametrize("mode", MODES)
@on_asyncio
async def test_a_task_continues_the_trace_of_its_call(url, mode):
    async with connect(url, mode=mode) as client:
        for sent, is_valid in (
            (f"00-{'ab' * 16}-{'cd' * 8}-01", True),
            ("ab" * 16, False),
            (7, False),
        ):
            result = await client.call_tool("trace", {}, meta={"traceparent": sent})
            assert not result.is_error
            assert ("ab" * 16 in result.content[0].text) == is_valid


@on_asyncio
async def test_images_arrive_as_images(url):
    async with connect(url) as client:
        (image,) = (await client.call_tool("scan", {})).content
        assert (image.type, image.mime_type, image.data) == ("image", "image/png", "iVBORw0KGgo=")
        run = (await value(client, "start_poster"))["run"]
        status, caption, image = (await client.call_tool("status", {"run": run})).content
        assert (caption.text, image.data) == ("A poster.", "cG5n")
        assert "cG5n" not in status.text


def test_data_that_only_resembles_media_stays_json():
    from mesh.integrations.mcp.media import blocks_of

    image = {"type": "image", "data": "cG5n", "mimeType": "image/png"}
    assert blocks_of(image)
    for result in ([], ["a"], "é", {"type": "image"}, [image, 1], image | {"data": "[sensitive]"}):
        assert not blocks_of(result)


@on_asyncio
async def test_a_short_skill_that_asks_answers_with_its_run(url):
    async with connect(url) as client:
        status = await value(client, "confirm")
        question = status["questions"][0]["id"]
        assert "InvalidAnswer" in await error(client, "answer", question=question, value="maybe")
        await value(client, "answer", question=question, value=False)
        assert (await value(client, "status", run=status["run"]))["result"] is False


@on_asyncio
async def test_each_call_has_a_budget_of_its_own(url):
    async with connect(url) as client:
        await value(client, "think", tokens=80)
        await value(client, "think", tokens=80)
        assert "BudgetExceeded" in await error(client, "think", tokens=101)


@on_asyncio
async def test_a_run_is_cancelled(url, tmp_path):
    async with connect(url) as client:
        run = (await value(client, "start_publish", ledger=str(tmp_path / "ledger")))["run"]
        assert (await value(client, "cancel", run=run))["state"] == "cancelled"


@pytest.mark.parametrize("mode", MODES)
@on_asyncio
async def test_a_call_tells_its_progress_and_stops_its_task_when_given_up(
    office, url, mode, tmp_path
):
    tasks = []

    async def progress(done, total, message):
        if "holding" in message:
            tasks.append(message.split()[-1])
            calling.cancel()

    async with connect(url, mode=mode) as client:
        with anyio.CancelScope() as calling:
            await client.call_tool("hold", {"gate": str(tmp_path / "x")}, None, progress)
        with office.client() as own:
            await anyio.to_thread.run_sync(
                until, lambda: own.task(tasks[0])["state"] == "cancelled", "the task to stop"
            )


@on_asyncio
async def test_what_is_not_offered_cannot_be_reached(office, url):
    with office.client() as own:
        hidden = own.submit("vault_open")
        until(lambda: any(each["run"] == hidden.id for each in own.questions()), "its question")
        (asked,) = [each for each in own.questions() if each["run"] == hidden.id]
        async with connect(url) as client:
            assert not [name for name in await tools_of(client) if name[:7] == "start_v"]
            for tool in ("start_vault_open", "vault_open", "mesh.people", "mesh_people"):
                assert "UnknownTool" in await unknown(client, tool)
            # Its child is of an offered skill, and still a part of that run.
            for run in (hidden.id, asked["task"]):
                assert "UnknownRun" in await error(client, "status", run=run)
                assert "UnknownRun" in await error(client, "cancel", run=run)
            refusal = await error(client, "answer", question=asked["id"], value=True)
            assert "UnknownQuestion" in refusal
            assert hidden.id not in refusal
        own.answer(asked["id"], False)
        assert hidden.result(PATIENCE_S) is False


def test_http_is_on_loopback_and_needs_the_token(url):
    from mesh.integrations.mcp.http import BODY_LIMIT

    bare, _, token = url.partition("?token=")
    assert urlsplit(url).hostname == "127.0.0.1"
    assert status_code(bare, authorization=f"Bearer {token}") == 200
    assert status_code(bare) == 401
    assert status_code(bare, authorization=f"Bearer {token[:-1]}") == 401
    assert status_code(f"{bare}?token=ü") == 401
    assert status_code(url, origin="http://page.invalid") == 403
    assert status_code(url, host="page.invalid") == 421
    assert status_code(url, padding=BODY_LIMIT) == 413


@pytest.mark.slow
def test_a_token_is_given_or_done_without(office):
    token = "one-that-stays-the-same"
    with served(office, MESH_MCP_TOKEN=token) as told:
        assert token not in json.dumps(told)
        assert status_code(told["url"]) == 401
        assert status_code(told["url"], authorization=f"bearer {token}") == 200
    with served(office, "--no-token") as told:
        assert told["token"] is None
        assert status_code(told["url"]) == 200


@pytest.mark.slow
def test_wrong_usage_says_what_to_try(office, url, monkeypatch):
    assert "add --http" in office.cli("mcp", "--port", "0", expect=2).err
    asking = ("--budget", "usd=1", "--budget", "ask", "--answers")
    assert "remove --answers" in office.cli("mcp", *asking, expect=2).err
    taken = str(urlsplit(url).port)
    assert "another --port" in office.cli("mcp", "--http", "--port", taken, expect=2).err
    assert "no skill fits 'ad' yet; there are add" in office.cli("mcp", "--skill", "ad").err
    monkeypatch.setenv("MESH_MCP_TOKEN", "short")
    assert "16 or more" in office.cli("mcp", "--http", "--port", "0", expect=2).err


@on_asyncio
async def test_a_slow_call_becomes_a_run_that_outlasts_its_server(office, url, tmp_path):
    gate = tmp_path / "gate"
    words = ("--wait", "0", "--long", "add")
    async with over_stdio(office, *words, mode="legacy") as client:
        assert {"start_add", "add"} & set(await tools_of(client)) == {"start_add"}
        run = (await value(client, "hold", gate=str(gate)))["run"]
    gate.touch()
    async with connect(url) as client:
        assert (await value(client, "status", run=run))["result"] == "let through"


@on_asyncio
async def test_runs_and_calls_go_on_when_the_servers_peer_is_killed(tmp_path):
    ledger, gate = tmp_path / "ledger", tmp_path / "gate"

    async def kill_half_way(done, total, message):
        if "holding" in message and mesh.pid("peer-1"):
            mesh.kill("peer-1")
            gate.touch()
            after.append(await value(client, "status", run=run))
            asked_after.set()

    after, asked_after = [], anyio.Event()
    with local_mesh(tmp_path, 3, [OFFICE]) as mesh:
        async with over_stdio(mesh, "--answers") as client:
            run = (await value(client, "start_publish", ledger=str(ledger)))["run"]
            (asked,) = (await value(client, "status", run=run))["questions"]
            assert (asked["question"], asked["options"]) == ("Sign it?", ["yes", "no"])
            held = await client.call_tool("hold", {"gate": str(gate)}, None, kill_half_way)
            assert held.content[0].text == "let through"
            with anyio.fail_after(PATIENCE_S):
                await asked_after.wait()
            assert after[0]["questions"] == [asked]
            await value(client, "answer", question=asked["id"], value="yes")
            assert (await value(client, "status", run=run))["result"] == "yes"
    assert ledger.read_text() == "printed\n"


@pytest.mark.slow
@on_asyncio
async def test_clients_hear_of_new_skills_also_after_the_whole_mesh_was_down(tmp_path):
    file = tmp_path / "growing.py"
    file.write_text("from mesh import Agent\nagent = Agent('a')\nagent.add(lambda: 1, 'one')\n")
    changed = anyio.Event()

    async def heard(message):
        if getattr(message, "method", "") == "notifications/tools/list_changed":
            changed.set()

    with local_mesh(tmp_path, 1, [str(file)]) as mesh, served(mesh) as told:
        async with connect(told["url"], mode="legacy") as gone:
            await tools_of(gone)
        async with (
            connect(told["url"], mode="legacy", message_handler=heard) as old,
            connect(told["url"]) as new,
            new.listen(tools_list_changed=True) as changes,
        ):
            assert "two" not in await tools_of(old)
            mesh.kill("peer-1")
            assert "mesh up" in await error(new, "one")
            file.write_text(file.read_text() + "agent.add(lambda: 2, 'two')\n")
            mesh.up()
            with anyio.fail_after(PATIENCE_S):
                await changed.wait()
                await anext(changes)
            assert await value(old, "two") == {"result": 2}


def test_every_skill_gets_a_name_that_clients_accept():
    from mesh.integrations.mcp.offer import NAME_LIMIT, tool_name

    names = []
    for skill in ("a_b", "a.b", "a/b", "cancel", "call_cancel", "x" * 70, "x" * 71, "größe"):
        names.append(tool_name(skill, names))
    assert len(set(names)) == len(names)
    assert all(name.isascii() and name.isidentifier() for name in names)
    assert max(map(len, names)) == NAME_LIMIT
