"""Each framework with its real client and a scripted model, on peers that are killed with -9."""

import signal
from pathlib import Path

import pytest

from mesh.client import TaskFailed
from tests.support.frameworks.scripted_model import Reply, ScriptedModel, turn
from tests.support.processes.rig import local_mesh, until, until_done

pytestmark = pytest.mark.processes
CLERKS = ["pydantic_ai", "openai_agents", "langgraph", "langgraph_async"]


@pytest.fixture(scope="module")
def server():
    with ScriptedModel([]) as model, pytest.MonkeyPatch.context() as patch:
        patch.setenv("SCRIPTED_URL", model.url)
        # Each worker imports all three frameworks before its peer is up.
        patch.setattr("tests.support.processes.rig.PATIENCE_S", 120)
        yield model


@pytest.fixture(scope="module")
def peers(request, server, tmp_path_factory):
    clerks, count = str(Path(__file__).with_name("clerks.py")), getattr(request, "param", 1)
    with local_mesh(tmp_path_factory.mktemp("clerks"), count, [clerks]) as mesh:
        yield mesh


@pytest.fixture
def model(server):
    server.requests, server.answered, server.tokens = [], [], 0
    return server


@pytest.fixture
def client(peers):
    peers.up()
    with peers.client("peer-1") as client:
        yield client


def spent(client, task, tokens):
    until(lambda: client.task(task.id)["spent"]["tokens"] >= tokens, "what was spent to be told")
    return client.task(task.id)["spent"]


@pytest.mark.parametrize("clerk", CLERKS)
def test_a_budget_stops_it(client, model, tmp_path, clerk):
    call = ("note", {"path": str(tmp_path / "notes"), "text": "again"})
    model.script = lambda body: Reply(calls=[call], usage=(1000, 2000))
    task = client.options(budget={"tokens": 16_000}).submit(clerk, prompt="go")
    with pytest.raises(TaskFailed) as caught:
        task.result()
    assert (caught.value.kind, caught.value.attempts) == ("BudgetExceeded", 1)
    assert 6000 <= model.tokens == spent(client, task, model.tokens)["tokens"] <= 16_000
    for body in model.requests:
        assert (body.get("max_tokens") or body["max_completion_tokens"]) == 4000


@pytest.mark.parametrize("budget", [None, {"usd": 1}])
@pytest.mark.parametrize(
    "skill", ["pydantic_ai_sync", *CLERKS, *(f"{clerk}_stream" for clerk in CLERKS)]
)
def test_tokens_and_list_prices_are_spent(client, model, skill, budget):
    model.script = [Reply("all is well", usage=(1000, 100))]
    task = client.options(budget=budget).submit(skill, prompt="go")
    assert "all is well" in str(task.result())
    found = spent(client, task, 1100)
    assert (found["tokens"], found["usd"]) == (1100, pytest.approx(0.0035))
    (body,) = model.requests
    assert bool(body.get("max_tokens") or body.get("max_completion_tokens")) == bool(budget)


@pytest.mark.parametrize("clerk", CLERKS)
def test_a_replay_spends_nothing(client, model, tmp_path, clerk):
    model.script = [Reply(calls=[("sign", {"path": str(tmp_path / "x"), "text": "x"})]), "done"]
    task = client.options(budget={"tokens": 20_000}).submit(clerk, prompt="go")
    until(lambda: client.task(task.id)["state"] == "waiting", "it to be put away")
    # Its worker replays it as it would before a move to another version.
    replay = {"skill": clerk, "version": "1", "task": task.id}
    assert client.ask("replay", replay)["differences"] == []
    client.answer(client.questions()[0]["id"], "no")
    task.result()
    assert client.ask("replay", replay)["differences"] == []
    assert not (tmp_path / "x").exists()
    assert len(model.requests) == 2
    assert spent(client, task, model.tokens)["tokens"] == model.tokens


def test_a_budget_of_money_needs_a_price(client, model):
    model.script = [Reply("fine", usage=(10, 5))]
    limited = client.options(budget={"usd": 1})
    with pytest.raises(TaskFailed, match="set_price"):
        limited.call("ask_model", model="nobody-knows")
    task = limited.submit("ask_model", model="our-own", max_tokens=7)
    assert spent(client, task, 15)["usd"] == pytest.approx(0.02)
    assert [body["max_completion_tokens"] for body in model.requests] == [7]


def test_an_answer_without_usage_is_estimated_and_a_refusal_costs_nothing(client, model):
    limited = client.options(budget={"tokens": 4000})
    model.script = [Reply("no", status=400)]
    refused = limited.submit("ask_model", model="any")
    with pytest.raises(TaskFailed):
        refused.result()
    model.script = [Reply("fine", usage=False)]
    assert spent(client, limited.submit("ask_model", model="any"), 1)["tokens"] < 1000
    assert client.task(refused.id)["spent"]["tokens"] == 0


def test_a_request_that_blocks_the_loop_cannot_wait_for_its_budget(client, model):
    model.script = ["fine"]
    assert client.call("blocks") == "fine"
    with pytest.raises(TaskFailed, match="ainvoke"):
        client.options(budget={"tokens": 20_000}).call("blocks")


def test_killed_half_way_all_go_on_when_their_peer_is_back(peers, client, model, tmp_path):
    kill_half_way(peers, client, model, tmp_path, CLERKS)


@pytest.mark.slow
@pytest.mark.parametrize("peers", [3], indirect=True)
@pytest.mark.parametrize("clerk", CLERKS)
def test_killed_half_way_it_goes_on_at_another_peer(peers, client, model, tmp_path, clerk):
    kill_half_way(peers, client, model, tmp_path, [clerk])


def kill_half_way(peers, client, model, tmp_path, clerks):
    """Of four requests the third is lost, and it alone is sent again; no tool runs twice."""

    def clerk_of(body):
        return body["messages"][0]["content"]

    def script(body):
        def call(tool, text):
            return tool, {"path": str(tmp_path / clerk_of(body)), "text": text}

        calls = [[call("note", "a"), call("note", "b")], [call("sign", "c")], [call("note", "d")]]
        if turn(body) < len(calls):
            return Reply(calls=calls[turn(body)])
        return ", ".join(each["content"] for each in body["messages"] if each["role"] == "tool")

    model.script = script
    holds = [
        model.hold(lambda body, clerk=clerk: (clerk_of(body), turn(body)) == (clerk, 2))
        for clerk in clerks
    ]
    tasks = [client.submit(clerk, prompt=clerk).id for clerk in clerks]
    until(lambda: all(client.task(each)["state"] == "waiting" for each in tasks), "all to ask")
    for question in client.questions():
        client.answer(question["id"], "yes")
    for hold in holds:
        hold.wait()
    running = {client.task(each)["peer"] for each in tasks}
    for name in running:
        peers.signal(name, signal.SIGKILL)
    until(lambda: not any(map(peers.pid, running)), "the peers to be gone")
    if running == set(peers.names()):
        peers.up()
    with peers.client() as again:
        for clerk, task in zip(clerks, tasks, strict=True):
            assert "noted a, noted b, noted c, noted d" in str(until_done(again, task)["result"])
            turns = [turn(body) for body in model.requests if clerk_of(body) == clerk]
            assert turns == [0, 1, 2, 2, 3], clerk
            assert sorted((tmp_path / clerk).read_text().split()) == ["a", "b", "c", "d"]
