"""One mesh calls another with `agent.add_a2a`, through that mesh's real gateway."""

import pytest

from mesh import Agent, TaskFailed
from mesh.integrations.a2a import exchanges
from mesh.testing import LocalMesh
from tests.support.frameworks.a2a_server import TRANSPORTS
from tests.support.gateway.serving import served
from tests.support.processes.rig import until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def gateway(mesh):
    with served(mesh.path, "--a2a", "add,approve,charge,decline,put_in,recite") as made:
        yield made


@pytest.fixture(params=TRANSPORTS)
def near(request, gateway, mint, monkeypatch):
    monkeypatch.setattr(exchanges, "QUIET_S", 0.5)
    how = {"headers": {"Authorization": f"Bearer {mint()}"}, "transport": request.param}
    agent = Agent("far")
    agent.add_a2a(gateway.url, idempotent=True, **how)
    agent.add_a2a(gateway.url, prefix="my_", actor=agent.actor("talk", key="user"), **how)
    with LocalMesh(agents=[agent], peers=1) as made:
        yield made


def test_results_errors_and_contexts_cross_between_meshes(near):
    client = near.client
    assert client.call("far_add", data={"a": 1, "b": 2}) == [3]
    assert client.call("far_recite", data={"words": ["a", "b"]}) == ["a", "b"]
    with pytest.raises(TaskFailed, match="MessageRejected"):
        client.call("far_add", data={"a": "one"})
    with pytest.raises(TaskFailed, match="RemoteTaskFailed"):
        client.call("far_decline", text="no funds")
    client.call("my_put_in", user="ann", text="tea")
    assert client.call("my_put_in", user="bob", text="jam") == [["jam"]]
    assert client.call("my_put_in", user="ann", text="milk") == [["tea", "milk"]]


def test_a_question_is_asked_until_its_answer_is_valid(near):
    handle = near.client.submit("far_approve", data={})
    for answer in ("perhaps", "yes"):
        near.run_until(near.questions)
        (asked,) = near.questions()
        assert asked["question"].startswith("Refund?")
        near.answer(asked["id"], answer)
    assert handle.result() == ["yes"]


def test_a_stream_is_relayed_and_cancelled(near, operator):
    before = {each["task"] for each in operator.tasks(skill="recite")}
    handle = near.client.submit("far_recite", data={"words": ["a", "?"]})
    assert next(handle.stream()).value == "a"
    (task,) = {each["task"] for each in operator.tasks(skill="recite")} - before
    handle.cancel()
    near.run_until(handle)
    until(lambda: operator.task(task)["state"] == "cancelled", "the cancellation")


@pytest.mark.parametrize("skill", ["far_charge", "my_charge"])
def test_a_message_whose_reply_is_lost_takes_effect_once(near, operator, monkeypatch, skill):
    send = exchanges.Exchanges.send_message

    def send_message(self, outgoing) -> exchanges.Reply:
        monkeypatch.setattr(exchanges.Exchanges, "send_message", send)
        send(self, outgoing)
        return exchanges.Reply(fault="unknown")

    monkeypatch.setattr(exchanges.Exchanges, "send_message", send_message)
    before = len(operator.tasks(skill="charge"))
    key = {"user": "ann"} if skill == "my_charge" else {}
    assert len(near.client.call(skill, data={"cents": 5}, **key)) == 1
    assert len(operator.tasks(skill="charge")) == before + 1


def test_a_late_answer_does_not_approve_the_next_question(near, operator, monkeypatch):
    check = exchanges.Exchanges._before_answer  # noqa: SLF001

    def overtaken(self, outgoing):
        monkeypatch.setattr(exchanges.Exchanges, "_before_answer", check)
        seen = check(self, outgoing)
        operator.answer(seen.details[-1]["question"], "no")
        until(lambda: "5000" in check(self, outgoing).text, "the next question")
        return seen

    monkeypatch.setattr(exchanges.Exchanges, "_before_answer", overtaken)
    handle = near.client.submit("far_approve", data={"then": "Pay 5000?"})
    for answer in ("yes", "no"):
        near.run_until(lambda: near.questions() or handle.state == "done")
        for asked in near.questions():
            near.answer(asked["id"], answer)
    assert handle.result() == ["no"]
