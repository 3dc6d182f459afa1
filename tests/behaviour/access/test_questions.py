"""Who sees a question, and who may answer it."""

import pytest

from mesh.runtime.access import tokens
from tests.behaviour.access.refusals import kind, refusal


@pytest.mark.parametrize("seconds", [1, 120], ids=["in memory", "paged out"])
def test_questions_reach_their_owners_and_their_roles(mesh, alice, bob, connect, seconds):
    bob.submit_many("approve", [{}] * 12)
    mesh.run(1)
    run = alice.submit("approve", who="manager")
    mesh.run(seconds)
    boss, deputy = connect("boss", roles=["manager"]), connect("deputy", roles=["manager"])
    for client in (alice, boss):
        told = client.ask("questions", {"limit": 1})
        assert ([row["task"] for row in told["questions"]], told["left"]) == ([run.id], 0)
    asked = told["questions"][0]["id"]
    unknown = str(refusal(bob.questions, "a" * 10)).replace("a" * 10, asked)
    assert str(refusal(bob.questions, asked)) == str(refusal(bob.answer, asked, "no")) == unknown
    for client in (alice, connect("op", all_runs=True)):
        assert kind(client.answer, asked, "yes") == "Forbidden"
    assert kind(boss.answer, "", "yes") == "UnknownQuestion"
    assert boss.answer(asked, "no") == boss.answer(asked, "no")
    assert kind(deputy.answer, asked, "yes") == "AnsweredAlready"
    assert (run.result(), boss.questions(), kind(boss.task, run.id)) == ("no", [], "UnknownTask")


def test_a_member_cannot_claim_a_role_without_an_issuers_signature(mesh, connect, monkeypatch):
    proofs, verify = [b"made up"], tokens.verify_text

    def noting(*arguments):
        proofs.append((bearer := verify(*arguments)).proof)
        return bearer

    monkeypatch.setattr(tokens, "verify_text", noting)
    connect("clerk", roles=["clerk"]).submit("approve", who="manager")
    connect("viewer", roles=["manager"], read_only=True)
    connect("former", roles=["manager"], expires=5)
    mesh.run(10)
    given = {"id": mesh.questions()[0]["id"], "value": "yes"}
    kinds = [kind(mesh.client.ask, "answer", given | {"proof": proof}) for proof in proofs]
    assert kinds == ["Forbidden"] * 4


def test_nobody_approves_their_own_budget(mesh, connect):
    alice = connect("alice", budget={"tokens": 10, "ask": True}, all_runs=True)
    run = alice.submit("costly", tokens=15)
    mesh.run(5)
    (asked,) = alice.questions()
    assert kind(alice.answer, asked["id"], "yes") == "Forbidden"
    connect("op", all_runs=True).answer(asked["id"], "yes")
    assert run.outcome().state == "done"
