"""A LangGraph chatbot on real peers, with its real client and a scripted model."""

import signal
from pathlib import Path

import pytest

from mesh.client import TaskFailed
from tests.support.frameworks.scripted_model import Hold, Reply, ScriptedModel
from tests.support.processes.rig import local_mesh, until, until_done

pytestmark = [pytest.mark.processes, pytest.mark.slow]


@pytest.fixture(scope="module")
def model():
    with ScriptedModel([]) as model, pytest.MonkeyPatch.context() as patch:
        patch.setenv("SCRIPTED_URL", model.url)
        patch.setattr("tests.support.processes.rig.PATIENCE_S", 180)
        yield model


@pytest.fixture(scope="module")
def peers(model, tmp_path_factory):
    agents = [str(Path(__file__).with_name("graph_chatbot.py"))]
    with local_mesh(tmp_path_factory.mktemp("chatbot"), 3, agents) as mesh:
        yield mesh


@pytest.fixture
def client(peers, model):
    model.requests = []
    peers.up()
    with peers.client() as client:
        yield client


def store(client, method, *given, **named):
    return client.call("use_store", method=method, given=given, named=named)


def question(client):
    until(client.questions, "a question")
    return client.questions()[0]["id"]


def test_threads_in_actors_pass_the_whole_conformance_suite(client):
    results = client.call("conformance")
    assert [failures for _, failures in results.values()] == [[]] * 8
    assert all(passed for passed, _ in results.values())
    assert sum(passed for passed, _ in results.values()) >= 81


def test_a_conversation_larger_than_a_value_or_a_read_is_continued_and_copied(client, model):
    model.script = ["one", "two", "three"]
    texts = [str([*range(start, start + 300_000)]) for start in (0, 1)]
    for text in texts:
        client.call("chat", thread_id="long", text=text)
    expected = [texts[0], "one", texts[1], "two"]
    assert client.call("copy", source="long", target="copy") == expected
    assert client.call("chat", thread_id="copy", text="more") == ["three"]
    with pytest.raises(TaskFailed, match="not empty"):
        client.call("copy", source="copy", target="long")
    assert client.call("transcript", thread_id="long") == expected


def test_the_store_finds_items_by_prefix_filter_and_meaning(client):
    store(client, "aput", ["users", "ada"], "x", {"is": "xxx", "n": 1})
    store(client, "aput", ["users", "ada", "old"], "y", {"is": "yyx", "n": 2})
    store(client, "aput", ["users", "adam"], "z", {"is": "xxx"}, index=False)
    assert store(client, "asearch", ["users", "ada"]) == ["y", "x"]
    assert store(client, "asearch", ["users"], query="x") == ["x", "y", "z"]
    assert store(client, "asearch", ["users"], query="y", offset=1, limit=1) == ["x"]
    assert store(client, "asearch", [], filter={"n": {"$gt": 1}}) == ["y"]
    assert store(client, "alist_namespaces", prefix=["*", "adam"]) == [["users", "adam"]]
    store(client, "adelete", ["users", "adam"], "z")
    assert store(client, "aget", ["users", "adam"], "z") is None
    assert store(client, "alist_namespaces", prefix=["users"], max_depth=2) == [["users", "ada"]]


def test_a_message_that_interrupts_an_answer_keeps_the_earlier_message(client, model):
    replies = [Reply("never ends", pause=(pause := Hold(None))), "fine"]
    model.script = lambda body: replies.pop(0)
    client.submit("chat", thread_id="hasty", text="one")
    pause.wait()
    assert client.call("cut_in", thread_id="hasty", text="two") == ["fine"]
    pause.release()
    assert client.call("transcript", thread_id="hasty") == ["one", "two", "fine"]


def test_a_node_that_releases_the_key_does_not_overwrite_another_turn(client, model):
    model.script = [Reply("wait", calls=[("step_aside", {})]), "fine"]
    first = client.submit("chat", thread_id="shared", text="one")
    asked = question(client)
    client.call("chat", thread_id="shared", text="two")
    client.answer(asked, "yes")
    with pytest.raises(TaskFailed, match="another call has changed the thread"):
        first.result()
    assert client.call("transcript", thread_id="shared") == ["one", "wait", "two", "fine"]


def test_after_a_kill_in_mid_answer_only_that_answer_starts_again(peers, client, model):
    call, pause = ("remember", {"fact": "tea"}), Hold(None)
    replies = ["Hello", Reply("One moment", calls=[call]), Reply("Lost words", pause=pause), "Done"]
    model.script = lambda body: replies.pop(0)
    client.call("chat", thread_id="ada", text="Hi")
    task = client.submit("chat", thread_id="ada", text="I like tea")
    client.answer(question(client), True)
    assert " words" in task.parts()
    so_far = ["Hi", "Hello", "I like tea", "One moment", "[noted]"]
    assert client.call("transcript", thread_id="ada") == so_far
    peers.signal(killed := client.task(task.id)["peer"], signal.SIGKILL)
    until(lambda: not peers.pid(killed), "the peer to be gone")
    pause.release()
    with peers.client() as again:
        assert until_done(again, task.id)["result"] == ["One", " moment", "[noted]", "Done"]
        assert again.call("transcript", thread_id="ada") == [*so_far, "Done"]
        assert store(again, "aget", ["facts"], "tea") == {"times": 1}
    assert [len(body["messages"]) for body in model.requests] == [1, 3, 5, 5]


def test_the_answer_of_a_stopped_turn_is_passed_on_to_the_thread(client, model):
    pause = Hold(None)
    model.script = [Reply("one two", pause=pause), "fine"]
    task = client.submit("keeping", thread_id="stopped", text="first")
    assert " two" in task.parts()
    client.cancel(task.id)
    assert client.call("keeping", thread_id="stopped", text="next") == ["fine"]
    assert client.call("transcript", thread_id="stopped") == ["first", "one two", "next", "fine"]
    pause.release()
