"""The manual's support desk on real peers, which are killed and upgraded while it answers."""

import inspect
import json
from collections import Counter
from dataclasses import asdict

import pytest
import support_desk
from support_desk import MONTHLY_TOKENS, say
from test_support_desk import ARTICLES, CONVERSATION, embed, route_of

from mesh import TaskFailed
from tests.support.frameworks.scripted_model import Reply, ScriptedModel
from tests.support.processes.rig import PATIENCE_S, local_mesh, until

CUSTOMERS = ("ada", "bob", "cy")


def script(body):
    system, *_, last = (message["content"] for message in body["messages"])
    if body.get("stream"):
        return system.partition(": ")[2]
    usage = (MONTHLY_TOKENS, 0) if last == "An expensive question" else True
    return Reply(json.dumps(asdict(route_of(last))), usage=usage)


@pytest.fixture
def model(monkeypatch):
    with ScriptedModel(script) as made:
        monkeypatch.setenv("DESK_URL", made.url)
        yield made


@pytest.fixture
def mesh(model, tmp_path, monkeypatch):
    (tmp_path / "desk.py").write_text(inspect.getsource(support_desk))
    (tmp_path / "meaning.py").write_text(inspect.getsource(embed))
    monkeypatch.setenv("MESH_EMBEDDER", f"{tmp_path / 'meaning.py'}:embed")
    monkeypatch.setenv("DESK_PAYMENTS", str(tmp_path))
    with local_mesh(tmp_path, 3, [str(tmp_path / "desk.py")]) as made:
        for peer in made.names():
            with made.client(peer) as client:
                for name, text in ARTICLES.items():
                    client.board.put(f"articles/{name}", text, embedding=embed(text), durable=True)
        made.cli("schedule", "add", "0 2 * * *", "report", "--name", "nightly")
        yield made


def deploy_version_2(mesh, client, file):
    chat = inspect.getsource(support_desk.chat).replace('version="1"', 'version="2"')
    file.write_text(file.read_text() + chat.replace("is closed.", "is solved."))
    mesh.cli("reload", "--all")
    until(lambda: all("chat@2" in peer["skills"] for peer in client.peers()), "version 2")


def send(client, number):
    return [say(client, each, CONVERSATION[number][0], f"m-{number}") for each in CUSTOMERS]


@pytest.mark.slow
def test_conversations_survive_kills_and_a_deployment(mesh, model, tmp_path):
    with mesh.client() as client:
        answer = model.hold(lambda body: body.get("stream"))
        first = say(client, "ada", CONVERSATION[0][0], "m-0")
        answer.wait()
        turns = [turn for number in range(3) for turn in send(client, number)]
        assert turns[0].id == first.id
        mesh.kill(client.task(first.id)["peer"])
        assert "".join(part.value for part in first.stream()) == CONVERSATION[0][1]
        until(lambda: len(client.questions()) == len(CUSTOMERS), "a question for each refund")
        mesh.up()
        send(client, 3)
        deploy_version_2(mesh, client, tmp_path / "desk.py")
        send(client, 4)
        for question in client.questions():
            client.answer(question["id"], "bob" not in question["question"])
    mesh.kill_all()
    mesh.up()

    with mesh.client() as client:
        for turn in send(client, 4):
            turn.result(PATIENCE_S)
        until(lambda: [row["lag"] for row in client.topics()] == [0] * 3, "all listeners")
        until(lambda: not any(it["busy"] or it["released"] for it in client.actors()), "refunds")
        said = [text.replace("closed", "solved") for turn in CONVERSATION for text in turn]
        for customer in CUSTOMERS:
            assert client.call("transcript", customer=customer) == [*said, "How did we do?"]
        assert sorted(file.read_text() for file in tmp_path.glob("*.paid")) == ["ada 7", "cy 7"]
        days = [Counter(client.call("closed", day=day["key"])) for day in client.actors("day")]
        assert sum(days, Counter()) == {"technical": len(CUSTOMERS)}
        client.trigger_schedule("nightly")
        until(lambda: client.board.ls("reports/"), "the report")

        with pytest.raises(TaskFailed, match="BudgetExceeded"):
            say(client, "ada", "An expensive question", "m-5").result(PATIENCE_S)
        assert "order 7: paid" in "".join(say(client, "cy", "My money?", "m-5").result(PATIENCE_S))
