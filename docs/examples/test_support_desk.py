"""Tests of support_desk.py in virtual time, with a scripted model and embedder."""

import random

import pytest
import support_desk
from support_desk import DAY_S, Route, say

from mesh import TaskFailed
from mesh.agent import current_context
from mesh.testing import LocalMesh

TOKENS = 100
ARTICLES = {"password": "Reset the password", "parcel": "Track the parcel"}
CONVERSATION = [
    ("I cannot log in", "['Reset the password']"),
    ("refund 7", "A colleague will look at your refund."),
    ("please refund 7", "A colleague will look at your refund."),
    ("The delivery is late", "['Track the parcel']"),
    ("Thanks", "Your ticket is closed."),
]


def embed(text):
    meanings = (("password", "log in"), ("parcel", "delivery"))
    return [0.1 + any(word in text for word in words) for words in meanings]


def route_of(text):
    if "refund" in text:
        return Route("refund", int(text.split()[-1]))
    return Route({"Thanks": "close", "My money?": "billing"}.get(text, "technical"), 0)


class FakeModel:
    """Routes by keywords, and answers with the specialist's notes."""

    async def ask(self, messages, system, type):
        """Return a route, as a step that costs `TOKENS`."""
        return await current_context().step(self._route, messages[-1]["content"])

    async def _route(self, text) -> Route:
        async with current_context().reserve(tokens=TOKENS):
            current_context().spend(tokens=TOKENS)
        return route_of(text)

    async def stream(self, messages, system):
        """Yield the notes."""
        for letter in system.partition(": ")[2]:
            yield letter


@pytest.fixture
def mesh(tmp_path, monkeypatch):
    monkeypatch.setenv("DESK_PAYMENTS", str(tmp_path))
    monkeypatch.setenv("MESH_EMBEDDER", f"{__name__}:embed")
    monkeypatch.setattr(support_desk, "model", FakeModel())
    with LocalMesh(agents=support_desk.agent, takes={"technical": (1, 3)}) as made:
        for name, text in ARTICLES.items():
            made.client.board.put(f"articles/{name}", text, embedding=embed(text), durable=True)
        made.run(2)
        yield made


def test_everything_happens_once_and_in_order_while_peers_are_killed(mesh, tmp_path):
    client, rng = mesh.client, random.Random(mesh.seed)
    for number, (text, _) in enumerate(CONVERSATION):
        for customer in ("ada", "bob", "ada"):
            say(client, customer, text, f"m-{number}")
        mesh.run(rng.uniform(0, 0.5))
        mesh.kill(victim := rng.choice(mesh.peers))
        mesh.run(rng.uniform(0, 3))
        mesh.restart(victim)
    mesh.run(60)
    expected = [*(text for turn in CONVERSATION for text in turn), "How did we do?"]
    assert [client.call("transcript", customer=each) for each in ("ada", "bob")] == [expected] * 2

    assert len(mesh.questions()) == 2
    for question in mesh.questions():
        mesh.answer(question["id"], "ada" in question["question"])
    mesh.run(5)
    assert [file.read_text() for file in tmp_path.glob("*.paid")] == ["ada 7"]
    assert "order 7: declined" in "".join(say(client, "bob", "My money?", "m-9").result())

    client.schedule("0 2 * * *", "report", name="nightly", zone="UTC")
    mesh.run(DAY_S + 3 * 3600)
    assert {"technical": 2} in [entry.value for entry in client.board.ls("reports/")]


def test_a_used_up_budget_stops_neither_a_refund_nor_another_customer(mesh, tmp_path, monkeypatch):
    monkeypatch.setattr(support_desk, "MONTHLY_TOKENS", 2 * TOKENS)
    for text in ("refund 7", "refund 8"):
        say(mesh.client, "ada", text, text).result()
    with pytest.raises(TaskFailed, match="BudgetExceeded"):
        say(mesh.client, "ada", "Thanks", "m-1").result()
    assert say(mesh.client, "bob", "Thanks", "m-1").result() == ["Your ticket is closed."]
    mesh.run(60)
    for question in mesh.questions():
        mesh.answer(question["id"], True)
    mesh.run(5)
    assert sorted(file.read_text() for file in tmp_path.glob("*.paid")) == ["ada 7", "ada 8"]
