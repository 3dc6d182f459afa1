"""Confidence reaches every way of combining answers, and a debate survives a failed debater."""

from typing import Any

import pytest

from mesh import Agent, Best, Context, Deliberate, Escalate, NoRetry, Result, TaskFailed, Vote
from mesh.testing import LocalMesh, replay
from tests.support.tasks.earlier_runs import runs_begin_in

agent = Agent("debates")
ASKED = {"question": "ship?", "answers": []}
outage = []


@agent.skill
def unsure(question: Any, answers: list[dict]) -> Result[str]:
    return Result("ship", confidence=0.01)


@agent.skill
def sure(question: Any, answers: list[dict]) -> Result[str]:
    return Result("hold", confidence=0.99)


@agent.skill
def broken(question: Any, answers: list[dict]) -> str:
    raise NoRetry("the model is down")


@agent.skill
def flaky(question: Any, answers: list[dict]) -> str:
    if outage:
        raise NoRetry("the model is down")
    return "hold"


@agent.skill
async def slow(ctx: Context, question: Any, answers: list[dict]) -> str:
    await ctx.sleep(20)
    return "late"


@agent.skill
def says(value: bool, confidence: float) -> Result[bool]:
    return Result(value, confidence)


@agent.skill
def surest(question: Any, answers: list[dict]) -> int:
    return max(range(len(answers)), key=lambda index: answers[index]["confidence"])


async def every_way(ctx: Context) -> list:
    gathered = await ctx.gather(ctx.call(unsure, **ASKED), await ctx.submit(sure, **ASKED))
    votes = [(False, 0.9), (True, 0.1), (True, 0.2)]
    mapped = await ctx.map(says, [{"value": v, "confidence": c} for v, c in votes])
    mapped.reverse()
    return [
        await ctx.combine(gathered, Vote("confidence")),
        await ctx.combine(gathered, Best(surest)),
        await ctx.combine([], Deliberate(agents=[unsure, sure], rounds=2)),
        await ctx.combine(mapped, Vote("confidence")),
    ]


@agent.workflow(strict=True)
async def in_workflow(ctx: Context) -> list:
    results = await every_way(ctx)
    await ctx.ask("Go on?", about=results)
    return results


@agent.skill(retries=1)
async def in_retried_skill(ctx: Context) -> list:
    results = await every_way(ctx)
    if ctx.attempt == 1:
        raise RuntimeError("once more")
    return results


@agent.workflow(strict=True)
async def consults(ctx: Context) -> list:
    async def constant() -> bool:
        return True

    answer = await ctx.consult(says, value=True, confidence=0.25)
    both = await ctx.gather(ctx.call(says, value=False, confidence=0.5), constant())
    return [answer.by, answer.confidence, await ctx.combine(both, Vote("confidence"))]


@agent.workflow(strict=True)
async def by_hand(ctx: Context) -> list:
    gathered = await ctx.gather(ctx.call(unsure, **ASKED), ctx.call(sure, **ASKED))
    called = [await ctx.call(skill, **ASKED) for skill in (unsure, sure)]
    votes = [(True, 0.1), (True, 0.2), (False, 0.9)]
    flags = [await ctx.call(says, value=value, confidence=stated) for value, stated in votes]
    lists = [called, gathered[:], flags, flags[1:], [each.upper() for each in called]]
    return [(await ctx.tally(each, Vote("confidence"))).leading for each in lists]


@agent.workflow(strict=True, retries=0)
async def debate(ctx: Context, how: dict, when: dict | None = None, deadline: float = 0) -> Any:
    escalate = False if when is None else Escalate(**when)
    ctx = ctx.options(deadline=deadline) if deadline else ctx
    return await ctx.combine([], Deliberate(**how, rounds=2, escalate=escalate))


@agent.workflow
async def tallied(ctx: Context, how: dict) -> list:
    tally = await ctx.tally([], Deliberate(**how))
    return [tally.choice, tally.decided_by, tally.rounds]


@pytest.fixture(scope="module")
def mesh():
    with LocalMesh(agents=agent, seed=1) as made:
        yield made


def answer(mesh, value):
    mesh.run_until(mesh.questions, 60)
    (question,) = mesh.questions()
    mesh.answer(question["id"], value)
    return question


def after_a_restart(mesh):
    handle = mesh.client.submit("in_workflow")
    mesh.run_until(mesh.questions, 60)
    for fault in (mesh.kill, mesh.restart):
        for peer in mesh.peers:
            fault(peer)
    assert answer(mesh, "yes")["about"] == handle.result()
    replay(mesh.client.export(handle.id), agent)
    return handle.result()


def test_confidence_decides_alike_at_first_after_a_restart_and_in_an_export():
    with LocalMesh(agents=agent, seed=2) as mesh:
        assert after_a_restart(mesh) == ["hold", "hold", "hold", False]


def test_a_list_that_is_built_by_hand_keeps_its_confidence_or_logs_a_warning(mesh):
    handle = mesh.client.submit("by_hand")
    assert handle.result() == ["hold", "hold", False, False, "SHIP"]
    assert sum("ctx.consult" in line.text for line in mesh.logs) == 2
    replay(mesh.client.export(handle.id), agent)


def test_a_run_from_before_the_upgrade_replays_as_it_ran():
    with runs_begin_in(8), LocalMesh(agents=agent, seed=2) as mesh:
        assert after_a_restart(mesh) == ["ship", "ship", "ship", True]
        with pytest.raises(TaskFailed, match="the model is down"):
            mesh.client.call("debate", how={"agents": ["sure", "broken"]})
        with pytest.raises(TaskFailed, match="a new run"):
            mesh.client.call("consults")


def test_a_retried_skill_sees_the_confidence_of_the_children_that_it_reuses(mesh):
    assert mesh.client.call("in_retried_skill") == ["hold", "hold", "hold", False]


def test_a_confidence_belongs_to_its_call_and_not_to_an_equal_value(mesh):
    assert mesh.client.call("consults") == ["says", 0.25, True]


@pytest.mark.parametrize("lost", ["broken", "slow"])
def test_a_failed_debater_drops_out_and_is_named(mesh, lost):
    handle = mesh.client.submit("debate", how={"agents": [lost, "unsure", "sure"]}, deadline=3)
    assert handle.result() == "hold"
    assert handle.outcome().incomplete
    assert f"the debater {lost} from round 1" in str(mesh.client.task(handle.id))
    assert [step["label"] for step in mesh.client.why(handle.id)["journal"]].count(lost) == 1


@pytest.mark.parametrize(("judge", "by"), [(None, "vote"), ("sure", "judge")])
def test_a_debate_that_has_lost_a_debater_is_not_reported_as_an_agreement(mesh, judge, by):
    how = {"agents": ["broken", "sure", "sure"], "judge": judge}
    end = mesh.client.submit("tallied", how=how).outcome()
    assert (end.value, end.incomplete) == (["hold", by, 1], True)
    assert [
        f"no agreement, because it has lost broken, so a {by}" in it for it in end.warnings
    ] == [True]


@pytest.mark.parametrize("how", [{}, {"judge": "sure"}])
def test_a_debate_that_has_lost_a_member_asks_its_person(mesh, how):
    handle = mesh.client.submit("debate", how={"agents": ["broken", "unsure"]} | how, when={})
    question = answer(mesh, "1: unsure: ship")
    assert "has lost broken" in question["question"]
    assert (question["about"]["missing"], handle.result()) == (["broken"], "ship")


def test_an_earlier_run_agrees_without_a_lost_member(mesh):
    with runs_begin_in(14):
        handle = mesh.client.submit("tallied", how={"agents": ["broken", "sure"], "escalate": True})
        assert handle.result(60) == ["hold", "agreement", 1]
    replay(mesh.client.export(handle.id), agent)


def test_too_few_debaters_fail_the_run_and_a_redrive_asks_them_all_again(mesh):
    outage.append(True)
    how = {"agents": ["flaky", "sure", "flaky"], "min_answers": 2}
    handle = mesh.client.submit("debate", how=how)
    with pytest.raises(TaskFailed, match="the model is down"):
        handle.result()
    outage.clear()
    mesh.client.redrive(handle.id)
    mesh.run(5)
    task = mesh.client.task(handle.id)
    assert (task["state"], task["incomplete"]) == ("done", False)


def test_nobody_is_asked_if_the_agents_agree_and_are_sure(mesh):
    when = {"below": 0.99, "disagreeing": True}
    assert mesh.client.submit("debate", how={"agents": ["sure"] * 3}, when=when).result(9) == "hold"


@pytest.mark.parametrize(
    ("how", "when", "why"),
    [
        ({"agents": ["unsure", "sure"]}, {}, "have not reached an agreement"),
        ({"agents": ["unsure", "unsure"]}, {"below": 0.5}, "the agents are only 1% sure"),
        ({"agents": ["unsure", "sure"], "judge": "sure"}, {"disagreeing": True}, "disagree"),
        ({"agents": ["unsure"], "judge": "unsure"}, {"below": 0.5}, "the judge is only 1% sure"),
    ],
)
def test_a_person_decides_on_disagreement_or_doubt(mesh, how, when, why):
    handle = mesh.client.submit("debate", how=how, when=when)
    assert why in answer(mesh, "1: unsure: ship")["question"]
    assert handle.result() == "ship"


def test_a_person_can_overrule_all_agents(mesh):
    handle = mesh.client.submit("debate", how={"agents": ["unsure"]}, when={"below": 0.5})
    answer(mesh, "another answer")
    answer(mesh, "roll back")
    assert handle.result() == "roll back"


@pytest.mark.parametrize(
    ("how", "why"), [({"min_answers": 2}, "from 1 to the 1"), ({"person": True}, "one of them")]
)
def test_options_that_make_no_sense_are_refused(mesh, how, why):
    with pytest.raises(TaskFailed, match=why):
        mesh.client.call("debate", how={"agents": ["sure"], **how}, when={})
