"""Who sees a question, and who may answer it."""

import asyncio
from types import SimpleNamespace

import msgspec
import pytest

from mesh import Agent, Context
from mesh.runtime.access import tokens
from mesh.testing import LocalMesh
from mesh.web.skills import Skill
from mesh.web.turns import Turns
from tests.behaviour.access.refusals import kind, refusal
from tests.support.tasks.earlier_runs import runs_begin_in


@pytest.mark.parametrize("seconds", [1, 120], ids=["in memory", "paged out"])
def test_questions_reach_their_owners_and_their_roles(mesh, bob, connect, seconds):
    alice = connect("alice", steps=True)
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


def test_a_role_does_not_let_anybody_approve_their_own_request(mesh, connect):
    eve, other = connect("eve", roles=["manager"]), connect("max", roles=["manager"])
    desk = connect("desk", roles=["manager"], answers=True)
    runs = [client.submit("approve", who="manager") for client in (eve, desk)]
    mesh.run(5)
    asked = {row["principal"]: row["id"] for row in other.questions()}
    assert [row["principal"] for row in eve.questions()] == ["desk"]
    refused = refusal(eve.answer, asked["eve"], "yes")
    assert (refused.kind, "--answers" in refused.message) == ("Forbidden", True)
    other.answer(asked["eve"], "no")
    desk.answer(asked["desk"], "yes")
    assert [run.result() for run in runs] == ["no", "yes"]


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


@pytest.mark.parametrize("seconds", [1, 120], ids=["in memory", "paged out"])
def test_an_owner_answers_only_the_questions_for_the_caller(mesh, alice, bob, connect, seconds):
    runs = [alice.submit("approve", who=who) for who in ("caller", "")]
    mesh.run(seconds)
    asked = {row["who"]: row for row in connect("alice", steps=True).questions()}
    assert {who: row["for_caller"] for who, row in asked.items()} == {"caller": True, None: False}
    own, approval = asked["caller"]["id"], asked[None]["id"]
    told = alice.ask("questions", {"limit": 1})
    assert ([row["id"] for row in told["questions"]], told["left"]) == ([own], 0)
    assert "--steps" in refusal(alice.questions, approval).message
    assert (bob.questions(), kind(bob.answer, own, "yes")) == ([], "UnknownQuestion")
    assert alice.answer(own, "yes") == alice.answer(own, "yes")
    for client in (alice, connect("alice", all_runs=True)):
        refused = refusal(client.answer, approval, "yes")
        assert (refused.kind, "--answers" in refused.message) == ("Forbidden", True)
    trusted = connect("alice", answers=True)
    assert (trusted.grant.answers, trusted.grant.described()["roles"]) == (True, [])
    assert kind(connect("bob", answers=True).answer, approval, "yes") == "UnknownQuestion"
    trusted.answer(approval, "no")
    assert [run.result() for run in runs] == ["yes", "no"]


def test_a_chat_tells_a_customer_once_the_run_waits_for_somebody_else():
    agent, drawn = Agent("shop"), []

    @agent.workflow
    async def refund(ctx: Context, text: str) -> str:
        await ctx.ask("Which order?", who="caller")
        return await ctx.ask("Pay?")

    with LocalMesh(agents=agent, peers=1) as mesh:
        ada = mesh.connect(token=mesh.client.tokens.create("ada", skills="*").token)

        async def ask(verb, **arguments):
            return ada.ask(verb, arguments)

        async def skill(_):
            return msgspec.convert(await ask("skill", skill="refund"), Skill)

        chat = Turns(SimpleNamespace(ask=ask, skill=skill), drawn.extend)

        def note():
            mesh.run(1)
            asyncio.run(chat.read())
            return drawn[-1]["note"]

        ada.submit("refund", text="My money, please.")
        assert "somebody else" not in note()
        ada.answer(ada.questions()[0]["id"], "Order 17")
        assert note() == "waits for an answer from somebody else"


@pytest.mark.parametrize("who", ["caller", ""])
def test_staff_answer_whatever_has_no_role(mesh, alice, connect, who):
    for staff in (mesh.client, connect("op", all_runs=True)):
        run = alice.submit("approve", who=who)
        mesh.run_until(staff.questions)
        staff.answer(staff.questions()[0]["id"], "yes")
        assert run.result() == "yes"


def test_answers_gives_no_role_and_no_budget(mesh, connect):
    alice = connect("alice", budget={"tokens": 10, "ask": True}, answers=True)
    alice.submit("approve", who="manager")
    alice.submit("costly", tokens=15)
    mesh.run(5)
    assert [kind(alice.answer, row["id"], "yes") for row in mesh.questions()] == ["Forbidden"] * 2
    assert "rename" in refusal(connect, "desk", roles="caller").message


@pytest.mark.parametrize("who", ["caller", ""])
def test_the_owner_of_an_earlier_run_answers_whatever_has_no_role(mesh, alice, who):
    with runs_begin_in(13):
        run = alice.submit("approve", who=who)
    mesh.run(120)
    alice.answer(alice.questions()[0]["id"], "yes")
    assert run.result() == "yes"


@pytest.mark.parametrize(
    ("before", "after", "state"),
    [("", "caller", "done"), ("caller", "", "dead"), ("manager", "caller", "dead")],
)
def test_a_replay_for_the_caller_matches_only_a_question_without_a_role(before, after, state):
    agent, code = Agent("desk"), {"who": before}

    @agent.workflow
    async def clarify(ctx: Context) -> str:
        answer = await ctx.ask("Which?", who=code["who"], timeout=600, default="this")
        await ctx.sleep(600)
        return answer

    with LocalMesh(agents=agent, peers=1) as mesh:
        run = mesh.client.submit("clarify")
        mesh.run(120)
        code["who"] = after
        assert run.outcome().state == state
