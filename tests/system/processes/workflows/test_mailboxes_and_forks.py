"""Mailboxes, and the undo steps of forks under a spent budget, while leaders die or freeze."""

import signal

import pytest

from mesh.client import Refused
from tests.support.agents.workflows import orders
from tests.support.processes.rig import local_mesh, until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    with local_mesh(tmp_path_factory.mktemp("orders"), 3, [orders.__file__]) as made:
        yield made


def test_a_receive_that_the_handler_leaves_behind_can_take_no_message(mesh):
    with mesh.client() as client:
        run = client.submit("leaves_a_receive")
        run.result(60)
        (receive,) = [step for step in client.steps(run.id) if step["kind"] == "receive"]
        assert receive["withdrawn"]


def test_exactly_the_acknowledged_messages_are_returned_when_the_leader_freezes(mesh):
    with mesh.client() as client:
        task = client.submit("collect").id
        client.send(task, "item", 0)
        leader, sent = client.task(task)["custodian"], [0]
    with mesh.client("peer-1" if leader != "peer-1" else "peer-2") as client:
        mesh.signal(leader, signal.SIGSTOP)
        try:
            while True:
                try:
                    client.options(key=str(len(sent))).send(task, "item", len(sent))
                    sent.append(len(sent))
                except Refused as refused:
                    if refused.kind in ("MailboxClosed", "Ended"):
                        break
        finally:
            mesh.signal(leader, signal.SIGCONT)
        assert client.handle(task).result(60) == sent


def test_one_charge_is_refunded_once_and_unread_messages_stay_when_all_peers_are_killed(mesh):
    with mesh.client() as client:
        runs = [client.options(budget={"calls": 2}).submit("order").id]
        until(client.questions, "the question")
        client.send(runs[0], "note", {"ring": "twice"})
        runs.append(client.fork(runs[0], "2")["task"])
        for task in reversed(runs):
            assert client.cancel(task)
    mesh.kill_all()
    mesh.up()
    with mesh.client() as client:
        until(lambda: all(client.task(task)["settled"] for task in runs), "their ends")
        undos = [step for task in runs for step in client.steps(task) if step["role"] == "undo"]
    assert [step["value"] for step in undos] == ["refund"]
    assert mesh.cli("steps", runs[0], "--unread").row["value"] == {"ring": "twice"}
