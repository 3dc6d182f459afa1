"""Streaming chatbots of pydantic-ai and the Agents SDK as actors on three real peers."""

from itertools import islice
from pathlib import Path

import pytest

from mesh import Restart
from mesh.client import TaskFailed
from mesh.integrations.durable.conversations import REMOVED
from tests.support.frameworks.chatbots import said
from tests.support.frameworks.scripted_model import Hold, Reply, ScriptedModel
from tests.support.paths import ROOT
from tests.support.processes.rig import local_mesh, until, until_done

pytestmark = [
    pytest.mark.slow,
    pytest.mark.processes,
    pytest.mark.parametrize("bot", ["pydantic_stream", "sdk_stream"]),
]


@pytest.fixture(scope="module")
def model():
    with ScriptedModel([]) as model:
        yield model


@pytest.fixture(scope="module")
def peers(model, tmp_path_factory):
    actors = Path(__file__).with_name("chat_actors.py")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SCRIPTED_URL", model.url)
        patch.setenv("PYTHONPATH", str(ROOT))
        patch.setattr("tests.support.processes.rig.PATIENCE_S", 180)
        with local_mesh(tmp_path_factory.mktemp("chatbots"), 3, [str(actors)]) as mesh:
            yield mesh


@pytest.fixture
def client(peers, model):
    model.requests.clear()
    peers.up()
    with peers.client() as client:
        yield client


def until_suspended(client, task):
    until(lambda: client.questions() and client.task(task.id)["state"] == "waiting", "it to ask")
    (question,) = client.questions()
    return question["id"]


def test_a_new_message_interrupts_a_turn_or_steers_it(bot, client, model, tmp_path):
    pause, arguments = Hold(None), {"path": str(tmp_path / "notes")}
    model.script = [Reply(calls=[("look", arguments)]), Reply("one two", pause=pause)]
    first = client.submit(f"{bot}_queue", user="bo", text="first")
    pause.wait()
    model.script = [None, Reply(calls=[("pay", arguments)]), "short", "fine"]
    second = client.submit(f"{bot}_interrupt", user="bo", text="second")
    client.answer(until_suspended(client, second), "yes")
    assert second.result() == ["short"]
    assert client.task(first.id)["state"] == "cancelled"
    assert said(model.requests[-1]) == ["first", "look()", "noted", "second", "pay()", "noted"]
    pause.release()

    model.script = [Reply(calls=[("pay", arguments)]), "both"]
    first = client.submit(f"{bot}_steer", user="cy", text="first")
    question = until_suspended(client, first)
    second = client.submit(f"{bot}_steer", user="cy", text="second")
    client.answer(question, "yes")
    assert first.result() == second.result() == ["both"]
    assert said(model.requests[-1]) == ["first", "pay()", "noted", "second"]


def test_the_model_is_told_once_what_it_had_said_when_it_was_stopped(bot, client, model, tmp_path):
    pause, calls = Hold(None), [("pay", {"path": str(tmp_path / "notes")})]
    # pydantic-ai's `run_stream` would end with an answer that has text.
    before = ["Wait."] if bot == "sdk_stream" else []
    model.script = [Reply(*before, calls=calls), Reply("one two", pause=pause)]
    task = client.submit(f"{bot}_keep", user="gus", text="first")
    client.answer(until_suspended(client, task), "yes")
    assert " two" in task.parts()
    client.cancel(task.id)
    model.script = lambda body: "fine"
    assert client.call(f"{bot}_keep", user="gus", text="next") == ["fine"]
    assert said(model.requests[-1]) == ["first", *before, "pay()", "noted", "one two", "next"]
    pause.release()


def test_a_budget_pays_once_for_each_streamed_request(bot, client, model, tmp_path):
    calls, usage = [("pay", {"path": str(tmp_path / "notes")})], (1000, 100)
    model.script = [Reply(calls=calls, usage=usage), Reply("all done", usage=usage)]
    task = client.options(budget={"usd": 1}).submit(f"{bot}_queue", user="di", text="go")
    client.answer(until_suspended(client, task), "no")
    assert task.result() == ["all", " done"]
    until(lambda: client.task(task.id)["spent"]["tokens"] >= 2200, "the cost to be reported")
    spent = client.task(task.id)["spent"]
    assert (spent["tokens"], spent["usd"]) == (2200, pytest.approx(0.007))
    with pytest.raises(TaskFailed, match="BudgetExceeded"):
        client.options(budget={"tokens": 100}).call(f"{bot}_queue", user="di", text="more")
    assert len(model.requests) == 2
    assert not (tmp_path / "notes").exists()


def test_a_refused_turn_is_redriven_or_removed(bot, peers, client, model):
    model.script = [Reply("not allowed", status=400)]
    tasks = [client.submit(f"{bot}_queue", user=user, text="poison") for user in ("ed", "flo")]
    for task in tasks:
        with pytest.raises(TaskFailed, match="not allowed"):
            task.result()
    model.script = lambda body: "fine"
    peers.cli("redrive", tasks[0].id)
    until_done(client, tasks[0].id)
    for user, earlier in (("ed", ["poison", "fine"]), ("flo", [REMOVED])):
        client.call(f"{bot}_queue", user=user, text="next")
        assert said(model.requests[-1]) == [*earlier, "next"]


def test_killed_in_mid_answer_only_that_answer_starts_again(bot, peers, client, model, tmp_path):
    skill, pause, notes = f"{bot}_queue", Hold(None), tmp_path / "notes"
    pay = Reply(calls=[("pay", {"path": str(notes)})])
    model.script = ["hello", pay, Reply("lost words", pause=pause), "goodbye"]
    client.call(skill, user="ada", text="hi")
    task = client.submit(skill, user="ada", text="pay")
    client.answer(until_suspended(client, task), "yes")
    pause.wait()
    running = client.task(task.id)["peer"]
    with peers.client(next(name for name in peers.names() if name != running)) as other:
        parts = other.handle(task.id).parts()
        assert list(islice(parts, 2)) == ["lost", " words"]
        model.script[2] = "it is paid"
        peers.kill(running)
        assert list(parts) == [Restart(), "it", " is", " paid"]
        assert other.call(skill, user="ada", text="bye") == ["goodbye"]
    pause.release()
    whole = ["hi", "hello", "pay", "pay()", "noted", "it is paid", "bye"]
    assert [*map(said, model.requests)] == [whole[:count] for count in (1, 3, 5, 5, 7)]
    assert notes.read_text() == "x"
