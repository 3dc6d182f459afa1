"""`mesh ui` with the mesh's access tokens, as far as plain HTTP shows."""

import asyncio
import contextlib

import httpx
import pytest
from starlette.responses import PlainTextResponse

from mesh.local.grants import TOKEN_PREFIX
from mesh.web import callers
from mesh.web.guard import CALLER, Guard
from tests.support.processes.rig import AGENTS, PATIENCE_S, local_mesh, until
from tests.support.web import conversations
from tests.support.web.serving import SECRET, served

pytestmark = pytest.mark.processes
FILES = [str(AGENTS / "office.py"), conversations.__file__]


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    with local_mesh(tmp_path_factory.mktemp("ui"), 1, FILES) as made:
        yield made


@pytest.fixture(scope="module")
def operator(mesh):
    with mesh.client() as client:
        yield client


@pytest.fixture(scope="module")
def get(mesh):
    with (
        served(mesh.path) as (url, _),
        httpx.Client(base_url=url, trust_env=False, timeout=PATIENCE_S) as http,
    ):
        yield lambda path, token: http.get(path, headers={"authorization": f"Bearer {token}"})


def page_with(text, get, path, token):
    pages = []
    until(lambda: pages.append(get(path, token).text) or text in pages[-1], f"{text} at {path}")
    return pages[-1]


def test_a_caller_sees_only_its_own_runs_questions_and_actors(operator, get):
    owner, other = (
        operator.tokens.create(name, skills="*", answers=True).token for name in ("4711", "other")
    )
    run = operator.options(principal="4711").submit("vault_sign")
    operator.options(principal="4711").call("chat", customer=4711, text="Dykes")
    for path, private, instead in (
        ("/", run.id, "No runs yet"),
        ("/?principal=4711", run.id, "No run matches"),
        (f"/runs/{run.id}", "Sign it?", "knows a task"),
        ("/questions", "Sign it?", "No questions are waiting"),
        ("/actors", "key=4711", "No actors yet"),
        ("/actor?type=support&key=4711", "Dykes", "No turn of this actor"),
    ):
        page_with(private, get, path, owner)
        assert private not in page_with(instead, get, path, other)


def test_views_of_the_whole_mesh_need_a_token_for_all_runs(operator, get):
    ada, auditor = (
        operator.tokens.create("ada", all_runs=it, skills="*").token for it in (False, True)
    )
    for path in ("/", *callers.SECTIONS.values(), "/decisions/any", "/agent?name=any"):
        assert get(path, ada).status_code == (
            200 if path in ("/", "/runs", "/skills", "/questions", "/actors") else 403
        )
        assert get(path, auditor).status_code == 200


def test_an_access_token_cannot_be_the_secret(mesh, operator, monkeypatch):
    monkeypatch.setenv("MESH_UI_TOKEN", operator.tokens.create("ada", read_only=True).token)
    assert "full access" in mesh.cli("ui", "--port", "0", expect=2).err


async def name_the_viewer(scope, receive, send):
    name = scope[CALLER].grant.name if scope[CALLER] else "operator"
    await PlainTextResponse(name)(scope, receive, send)


@contextlib.asynccontextmanager
async def browsers(folder):
    async with contextlib.aclosing(callers.Callers(folder)) as known:
        yield lambda: httpx.AsyncClient(
            transport=httpx.ASGITransport(Guard(name_the_viewer, SECRET, known)),
            base_url="http://127.0.0.1",
            headers={"accept": "text/html"},
            follow_redirects=True,
        )


def test_an_ended_session_does_not_fall_back_to_the_operators_rights(mesh, operator, monkeypatch):
    monkeypatch.setattr(callers, "SESSIONS_LIMIT", 1)
    ada, bob = (operator.tokens.create(name, skills="*").token for name in ("ada", "bob"))

    async def browse():
        async with browsers(mesh.path) as browser:
            first = browser()
            await first.get(f"/?token={SECRET}")
            assert (await first.get(f"/?token={ada[:-9]}")).status_code == 401
            assert (await first.get(f"/?token={ada}")).text == "ada"
            assert ada not in str(first.cookies)
            assert (await browser().get(f"/?token={bob}")).text == "bob"
            assert (await first.get("/")).status_code == 401
            assert (await first.post("/sign-out")).status_code == 401

    asyncio.run(browse())


def test_a_token_that_no_peer_can_check_is_not_admitted(tmp_path):
    async def browse():
        async with browsers(tmp_path) as browser:
            return await browser().get(f"/?token={TOKEN_PREFIX}any")

    assert asyncio.run(browse()).status_code == 503


@pytest.mark.slow
def test_one_token_cannot_open_tabs_without_end(operator, get):
    busy, other = (operator.tokens.create(name, skills="*").token for name in ("busy", "calm"))
    assert {get("/questions", busy).status_code for _ in range(callers.TABS_LIMIT)} == {200}
    until(lambda: get("/questions", busy).status_code == 429, "the limit")
    assert get("/questions", other).status_code == 200
