"""`mesh mcp --http` with the mesh's access tokens."""

import contextlib
import json
import socket
from functools import partial

import anyio
import httpx
import pytest

from mesh import AsyncClient
from mesh.client.pool import ClientPool
from tests.support.frameworks.mcp_client import (
    MODES,
    OFFICE,
    connect,
    error,
    on_asyncio,
    served,
    tools_of,
    unknown,
    value,
)
from tests.support.processes.rig import PATIENCE_S, local_mesh, until

ACCEPT = {"accept": "application/json, text/event-stream"}
PING = {"jsonrpc": "2.0", "id": 1, "method": "ping"}
ABOUT = {
    "protocolVersion": "2025-11-25",
    "capabilities": {},
    "clientInfo": {"name": "t", "version": "1"},
}
INITIALIZE = PING | {"method": "initialize", "params": ABOUT}


@pytest.fixture(scope="module")
def growing(tmp_path_factory):
    file = tmp_path_factory.mktemp("tokens") / "growing.py"
    file.write_text("from mesh import Agent\nagent = Agent('a')\nagent.add(lambda: 1, 'one')\n")
    return file


@pytest.fixture(scope="module")
def mesh(growing):
    with local_mesh(growing.parent, 1, [OFFICE, str(growing)]) as made:
        yield made


@pytest.fixture(scope="module")
def operator(mesh):
    with mesh.client() as client:
        yield client


@pytest.fixture(scope="module")
def url(mesh):
    with served(mesh, "--skill", "[!v]*", "--principal", "office", "--budget", "tokens=5") as told:
        yield told["url"]


@pytest.fixture
def url_for(operator, url):
    def url_for(name, **grant):
        token = operator.tokens.create(name, **{"skills": "*"} | grant).token
        return f"{url.partition('?')[0]}?token={token}"

    return url_for


@pytest.fixture
def http():
    with httpx.Client(headers=ACCEPT, timeout=PATIENCE_S, trust_env=False) as client:
        yield client


def session_of(answer):
    return {"mcp-session-id": answer.headers["mcp-session-id"]}


def test_a_body_with_a_key_twice_is_refused(url, url_for, http):
    body = json.dumps(INITIALIZE).replace('"name": "t"', '"name": "t", "name": "u"')
    for each in (url, url_for("twice")):
        answer = http.post(each, content=body, headers={"content-type": "application/json"})
        assert (answer.status_code, answer.json()["error"]["code"]) == (400, -32700)
        assert "'name' comes twice" in answer.text
        assert http.post(each, json=INITIALIZE).status_code == 200


@pytest.mark.parametrize("mode", MODES)
@on_asyncio
async def test_each_caller_has_its_own_tools_and_budget(url, url_for, mode):
    async with (
        connect(url, mode=mode) as owner,
        connect(url_for("ada", skills=["add", "vault_open"]), mode=mode) as ada,
        connect(url_for(f"bob-{mode}", skills=["think"], budget={"tokens": 50}), mode=mode) as bob,
    ):
        assert {"add", "think"} < set(await tools_of(owner))
        assert set(await tools_of(ada)) == {"add", "status", "answer", "cancel"}
        assert set(await tools_of(bob)) == {"think", "status", "answer", "cancel"}
        assert await value(ada, "add", a=2) == {"result": 3}
        assert "list the tools again" in await unknown(bob, "add")
        await value(bob, "think", tokens=30)
        assert "BudgetExceeded" in await error(bob, "think", tokens=30)


@on_asyncio
async def test_only_its_owner_sees_and_steers_a_run(url_for, operator, tmp_path):
    async with (
        connect(url_for("ada", person="Ada Lovelace", answers=True)) as ada,
        connect(url_for("bob")) as bob,
        connect(url_for("ada", read_only=True, steps=True)) as reader,
    ):
        run = (await value(ada, "start_publish", ledger=str(tmp_path / "ledger")))["run"]
        (asked,) = (await value(ada, "status", run=run))["questions"]
        assert "UnknownRun" in await error(bob, "status", run=run)
        assert "UnknownRun" in await error(bob, "cancel", run=run)
        assert "UnknownQuestion" in await error(bob, "answer", question=asked["id"], value="no")
        assert set(await tools_of(reader)) == {"status"}
        assert (await value(reader, "status", run=run))["questions"] == [asked]
        # The token may approve, but a model that holds it may not.
        assert "cannot answer" in asked["note"]
        assert "mcp --answers" in await error(ada, "answer", question=asked["id"], value="yes")
        (sure,) = (await value(ada, "confirm"))["questions"]
        answered = await value(ada, "answer", question=sure["id"], value=True)
        assert ("Ada Lovelace" in answered["by"], "note" in sure) == (True, False)
        operator.answer(asked["id"], "yes")
        assert (await value(ada, "status", run=run))["result"] == "yes"


def test_a_session_belongs_to_the_token_that_opened_it(http, url, url_for):
    urls = [url, url_for("ada"), url_for("ada", read_only=True)]
    for own in urls:
        session = session_of(http.post(own, json=INITIALIZE))
        for each in urls:
            answer = http.post(each, json=PING, headers=session)
            assert answer.status_code == (200 if each == own else 404)
    assert http.post(urls[1][:-9], json=INITIALIZE).status_code == 401
    foreign = {"origin": "https://other.example"}
    assert http.post(urls[1], json=INITIALIZE, headers=foreign).status_code == 403


def test_revocation_ends_open_requests_but_not_their_runs(http, operator, url_for, tmp_path):
    url, gate = url_for("leaver"), tmp_path / "gate"
    session = session_of(http.post(url, json=INITIALIZE))
    call = PING | {
        "method": "tools/call",
        "params": {"name": "hold", "arguments": {"gate": str(gate)}},
    }
    with (
        http.stream("GET", url, headers=session) as notifications,
        http.stream("POST", url, json=call, headers=session) as result,
    ):
        until(lambda: operator.tasks("running"), "the call")
        (task,) = operator.tasks("running")
        operator.tokens.revoke("leaver")
        for stream in (notifications, result):
            assert stream.status_code == 200
            assert b"running" not in stream.read()
    assert http.post(url, json=PING, headers=session).status_code == 401
    gate.touch()
    assert operator.handle(task["task"]).result(PATIENCE_S) == "let through"


@on_asyncio
async def test_callers_requests_and_sessions_are_limited(mesh, url_for, monkeypatch):
    from mesh.integrations.mcp import callers
    from mesh.integrations.mcp.http import application
    from mesh.integrations.mcp.offer import Offer
    from mesh.integrations.mcp.server import MeshServer

    for limit in ("CALLERS_LIMIT", "REQUESTS_LIMIT", "SESSIONS_LIMIT"):
        monkeypatch.setattr(callers, limit, 1)
    ada, bob = url_for("ada"), url_for("bob")

    async def body_during_which_others_are_refused():
        for url in (ada, bob):
            assert (await http.post(url, json=INITIALIZE)).status_code == 429
        yield b"{}"

    async with contextlib.AsyncExitStack() as stack:
        enter = stack.enter_async_context
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        server = MeshServer(await enter(AsyncClient(mesh.path)), Offer(), wait_s=1, answers=True)
        pool = await enter(contextlib.aclosing(ClientPool(mesh.path)))
        app = callers.Callers(server, pool, partial(application, listener))
        stack.push_async_callback(app.aclose)
        http = await enter(httpx.AsyncClient(transport=httpx.ASGITransport(app), headers=ACCEPT))
        session = session_of(await http.post(ada, json=INITIALIZE))
        assert (await http.post(ada, json=INITIALIZE)).status_code == 503
        body = body_during_which_others_are_refused()
        await http.post(ada, content=body, headers=session)
        assert await anext(body, None) is None
        assert (await http.post(bob, json=INITIALIZE)).status_code == 200
        assert (await http.post(ada, json=PING, headers=session)).status_code == 404


@pytest.mark.slow
@on_asyncio
async def test_a_caller_hears_of_a_new_skill_after_its_peer_has_restarted(mesh, growing, url_for):
    async with connect(url_for("ada", skills=["two"])) as ada:
        async with ada.listen(tools_list_changed=True) as changes:
            mesh.kill("peer-1")
            growing.write_text(growing.read_text() + "agent.add(lambda: 2, 'two')\n")
            mesh.up()
            with anyio.fail_after(PATIENCE_S):
                await anext(changes)
        assert await value(ada, "two") == {"result": 2}
