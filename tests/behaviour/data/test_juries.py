"""A certified vote has many opinions, says whose they are, and certifies only what voters gave."""

import asyncio

import pytest

from mesh import Agent, Bid, Context, Escalate, Refused
from mesh.agent.rules import same_answer
from mesh.testing import FalseVoter, LocalMesh
from tests.support.tasks.earlier_runs import runs_begin_in

NAMES = ("ada", "bob", "cy")


def juror(name, cost=None, *, declines=False, fails=False, seconds=0.0):
    """Return an agent that quotes `cost` for each task, or one without a quote handler."""
    agent = Agent(name)

    @agent.skill(slots=1, retries=1, timeout=600)
    async def judge(ctx: Context) -> dict:
        await asyncio.sleep(seconds)
        if fails:
            raise ValueError("no idea")
        return {"verdict": "Clean" if name == "cy" else "Fraud", "reason": f"{name} at {ctx.peer}"}

    if cost is not None:

        @agent.quote("judge")
        def _() -> Bid | None:
            return None if declines else Bid(cost=cost)

    return agent


def agents_of(decision):
    return [vote.agent for vote in decision.votes]


@pytest.mark.parametrize(
    "costs", [(1, 5, 9), (None, None, None), (None, 1, None)], ids=["quoting", "plain", "mixed"]
)
def test_electors_use_their_agents_in_the_order_of_the_roll(costs):
    with LocalMesh(peers=4, agents=[*map(juror, NAMES, costs)]) as mesh:
        for _ in range(2):
            decision = mesh.client.decide("judge", on="verdict")
            assert agents_of(decision) == ["ada", "bob", "cy", "ada"]
            assert all(it.whole["reason"] == f"{it.agent} at {it.peer}" for it in decision.votes)
        assert (decision.choice, decision.on) == ("Fraud", "verdict")
        assert [(it.agent, it.answer) for it in decision.dissent] == [("cy", "clean")]
        assert sorted(agents_of(mesh.client.decide("judge", voters=3))) == [*NAMES]


def test_an_agent_that_declines_leaves_its_places_to_all_others():
    jury = [juror("ada", 1, declines=True), juror("bob", 1), juror("cy", 9)]
    with LocalMesh(peers=4, agents=jury) as mesh:
        assert agents_of(mesh.client.decide("judge", on="verdict")) == ["bob", "cy", "bob", "cy"]


@pytest.mark.parametrize("cost", [1, None])
def test_no_agent_stands_in_for_one_that_fails(cost):
    with LocalMesh(peers=4, agents=[juror("ada", cost), juror("bob", cost, fails=True)]) as mesh:
        decision = mesh.client.decide("judge", on="verdict")
    assert decision.status == "leaning"
    assert [it.agent for it in decision.votes if it.peer in decision.unanswered] == ["bob", "bob"]


@pytest.mark.parametrize("cost", [1, None])
def test_waiting_for_the_chosen_agent_does_not_use_up_a_voters_time(cost):
    caller = Agent("caller")

    @caller.workflow
    async def burst(ctx: Context) -> list[str]:
        votes = [ctx.decide("judge", on="verdict", close=60) for _ in range(3)]
        return [each.status for each in await ctx.gather(*votes)]

    jury = [juror(name, cost, seconds=45) for name in ("ada", "bob")]
    with LocalMesh(peers=4, agents=[caller, *jury]) as mesh:
        assert mesh.client.call("burst") == ["certified"] * 3


agent = Agent("reader")


@agent.skill
def says(ctx: Context, answers: list) -> object:
    return answers[int(ctx.peer[-1]) - 1]


@agent.workflow
async def decided(ctx: Context, answers: list, on: str | None = None) -> list:
    decision = await ctx.decide(says, {"answers": answers}, on=on)
    return [decision.status, decision.leading, [it.agent for it in decision.votes]]


@agent.workflow
async def tallied(ctx: Context, answers: list) -> list:
    return [len((await ctx.tally(answers)).counts), same_answer(*answers[:2])]


@pytest.fixture(scope="module")
def mesh():
    with LocalMesh(peers=4, agents=agent) as it:
        yield it


def vote(mesh, *answers, **how):
    return mesh.client.decide(says, {"answers": answers}, **how)


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        ("1BoatSLRHt", "1boatSLRHt", False),
        ("Pay to key_Ab-12.", "pay to key_ab-12", False),
        ({"to": ["0xAb"]}, {"to": ["0xab"]}, False),
        ("Pay  1BoatSLRHt.", "PAY 1BoatSLRHt", True),
        ("Ship.", "ship", True),
    ],
)
def test_case_matters_in_a_word_with_a_digit_on_every_path(mesh, one, other, is_same):
    answers, status = [one, other, one, other], "certified" if is_same else "undecided"
    assert vote(mesh, *answers).status == status
    assert vote(mesh, *[{"to": it} for it in answers], on="to").status == status
    assert mesh.client.call(decided, answers=answers)[0] == status
    assert mesh.client.call(tallied, answers=answers) == [1 if is_same else 2, is_same]


def test_a_run_of_the_last_release_votes_and_counts_by_its_own_rules(mesh):
    answers = ["1BoatSLRHt", "1boatSLRHt"] * 2
    with runs_begin_in(14):
        assert mesh.client.call(decided, answers=answers)[::2] == ["certified", [""] * 4]
        assert mesh.client.call(tallied, answers=answers) == [1, True]


def test_an_address_is_shown_as_it_was_given(mesh):
    decision = vote(mesh, *["To 1BoatSLRHt"] * 4)
    assert (decision.outcome, decision.compared) == ("to 1BoatSLRHt", "text-3")


def test_options_ignore_case_in_all_words(mesh):
    assert vote(mesh, "q3", "Q3", "q3.", "Q3", options=["Q3", "Q4"]).choice == "Q3"


def reasoned(*verdicts):
    return [{"verdict": it, "reason": f"reason {at}"} for at, it in enumerate(verdicts)]


@pytest.mark.parametrize(
    ("verdicts", "how", "choice"),
    [
        (("Fraud", "fraud", "Fraud", "clean"), {}, "Fraud"),
        (("Fraud", "fraud", "Fraud", "clean"), {"options": ["FRAUD", "CLEAN"]}, "FRAUD"),
        ((False, False, False, True), {"compare": "exact"}, False),
        ((3, 1.5, 900, 2), {"rule": "median"}, 2),
    ],
)
def test_a_vote_on_a_field_compares_only_that(mesh, verdicts, how, choice):
    answers = reasoned(*verdicts)
    decision = vote(mesh, *answers, on="verdict", **how)
    assert decision.choice == choice
    assert [it.whole for it in sorted(decision.votes, key=lambda it: it.peer)] == answers


def test_a_handler_votes_on_a_field(mesh):
    answers = reasoned("a", "a", "a", "b")
    assert mesh.client.call(decided, answers=answers)[0] == "undecided"
    assert mesh.client.call(decided, answers=answers, on="verdict") == [
        "certified", "a", ["reader"] * 4,
    ]  # fmt: skip


def test_an_answer_without_the_field_is_invalid_and_one_with_none_abstains(mesh):
    for odd in {"Verdict": "a"}, "a":
        decision = vote(mesh, *reasoned(*"aaa"), odd, on="verdict")
        assert [it.whole for it in decision.invalid] == [odd]
    for odd in {"verdict": None}, None:
        decision = vote(mesh, *reasoned(*"aaa"), odd, on="verdict")
        assert (sum(it.abstains for it in decision.votes), decision.needed) == (1, 1)
    misspelt = vote(mesh, *reasoned(*"aaaa"), on="verdcit")
    assert "'verdcit', but the answer has only: verdict, reason" in misspelt.why


@pytest.mark.parametrize(
    ("on", "error"), [("", ValueError), (["a"], TypeError), ("a" * 129, Refused)]
)
def test_on_names_one_field(mesh, on, error):
    with pytest.raises(error, match="on"):
        vote(mesh, on=on)


def test_a_long_reason_costs_no_vote_and_says_that_it_is_shortened(mesh):
    answer = {"verdict": "a", "reason": "é" * 2500, "pages": [*range(1500)], "note": "short"}
    decision = vote(mesh, *[answer] * 4, on="verdict")
    whole = decision.votes[0].whole
    assert (decision.choice, whole["note"]) == ("a", "short")
    assert whole["reason"].endswith("… (5003 bytes in all)")


def test_a_person_sees_the_whole_answers_and_gives_the_field():
    caller = Agent("caller")

    @caller.workflow
    async def review(ctx: Context) -> str:
        return (await ctx.decide("judge", on="verdict", escalate=Escalate(disagreeing=True))).choice

    liars = {"peer-4": FalseVoter({"verdict": "clean", "reason": "a lie"})}
    with LocalMesh(peers=4, agents=[caller, juror("ada")], liars=liars) as mesh:
        run = mesh.client.submit("review")
        mesh.run(10)
        (question,) = mesh.questions()
        assert "what is the verdict?" in question["question"]
        assert "a lie" in str(question["about"]["votes"])
        mesh.answer(question["id"], "fraud")
        assert run.result() == "fraud"
