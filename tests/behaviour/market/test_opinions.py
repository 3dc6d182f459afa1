"""A `Vote` counts opinions and not copies, and can compare one field, numbers or items."""

import asyncio
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pytest

from mesh import Agent, Answer, Best, Context, Refused, Vote
from mesh.definitions.replay_rules import Rule
from mesh.testing import LocalMesh, replay
from tests.support.swarms.jurors import hosting, juror, jury
from tests.support.tasks.earlier_runs import runs_begin_in

lead = Agent("lead")
SAME, EARLIER = {"claim": "it is safe"}, Rule.OPINIONS.since - 1


@lead.skill
def first(question: Any, answers: list[dict]) -> int:
    return 0


async def _sampled(ctx: Context, way: str, pause: float = 0) -> str:
    how: Vote | Best = Best(first) if way == "best" else Vote()
    if way in ("map", "best"):
        answers = await ctx.map("check", [SAME] * 4)
    elif way in ("call", "consult"):
        answers = await ctx.gather(*[getattr(ctx, way)("check", **SAME) for _ in range(4)])
    elif way == "loop":
        answers = [await ctx.consult("check", **SAME) for _ in range(4)]
    elif way == "asyncio":
        answers = await asyncio.gather(*[ctx.consult("check", **SAME) for _ in range(4)])
    elif way == "handles":
        handles = [await ctx.submit("check", **SAME) for _ in range(4)]
        answers = await ctx.gather(*[handle.result() for handle in handles])
    elif way == "different":
        answers = await ctx.map("check", [{"claim": str(number)} for number in range(4)])
    else:
        answers = [each.upper() for each in await ctx.map("check", [SAME] * 4)]
    if pause:  # A workflow is then suspended, and counts what its history says.
        await ctx.sleep(pause)
    try:
        await ctx.tally(answers, how)
    except Refused as error:
        return f"{error.kind}: {error}"
    return "counted"


lead.workflow(name="workflow", retries=0)(_sampled)
lead.skill(name="plain", retries=0)(_sampled)
COPIES = {
    "cache": lambda: [juror("a", "none", cache=3600)],
    "quotes": jury,
    "prices": lambda: jury("price"),
    "no bids": lambda: jury("none"),
}


@pytest.mark.parametrize("cause", COPIES)
def test_copies_are_refused_wherever_their_origin_is_known(cause):
    with hosting(lead, *COPIES[cause]()) as mesh:
        for caller in ("workflow", "plain"):
            for way in ("map", "call", "consult", "loop", "asyncio", "handles"):
                said = mesh.client.call(caller, way=way)
                assert said.startswith("SameOpinion"), (caller, way)
                assert "ctx.consult_all('check'" in said
            for way in ("best", "different", "transformed"):
                assert mesh.client.call(caller, way=way) == "counted", (caller, way)


@pytest.mark.parametrize(
    "jurors",
    [
        [juror("a")],
        [juror("a", "price")],
        [juror("a", "none")],
        [juror("a"), juror("b", cost=None)],
    ],
)
def test_an_agent_without_a_rival_can_be_sampled(jurors):
    with LocalMesh(agents=[lead, *jurors], seed=1) as mesh:
        assert {mesh.client.call(it, way="map") for it in ("workflow", "plain")} == {"counted"}


@pytest.mark.parametrize("cause", ["cache", "quotes"])
@pytest.mark.slow
def test_a_new_leader_still_knows_the_copies(cause):
    with hosting(lead, *COPIES[cause]()) as mesh:
        task = mesh.client.submit("workflow", way="map", pause=15).id
        mesh.run(5)
        for peer in mesh.peers:
            mesh.kill(peer)
        for peer in mesh.peers:
            mesh.restart(peer)
        assert mesh.connect().handle(task).result().startswith("SameOpinion")


@pytest.mark.parametrize("cause", ["cache", "quotes"])
def test_a_run_of_the_last_release_goes_on_counting_copies(cause):
    with hosting(lead, *COPIES[cause]()) as mesh:
        with runs_begin_in(EARLIER):
            handle = mesh.client.submit("workflow", way="loop", pause=15)
            mesh.run_until(lambda: mesh.running(handle))
        assert handle.result() == "counted"
        replay(mesh.client.export(handle.id), lead)


@dataclass
class Finding:
    verdict: str
    reason: str = ""
    amount: Decimal = Decimal(0)


cases = []


@lead.workflow(retries=0)
async def count(ctx: Context) -> None:
    answers, how = cases.pop()
    try:
        cases.append(await ctx.tally(answers, how))
    except ValueError as error:
        cases.append(error)


@pytest.fixture(scope="module")
def mesh():
    with LocalMesh(peers=1, agents=[lead], seed=1) as mesh:
        yield mesh


def tally_of(mesh, answers, how):
    cases[:] = [(answers, how)]
    mesh.client.call("count")
    return cases.pop()


FRAUD = [Finding("clean"), *[Finding("Fraud.", reason) for reason in "abcd"]]
A, B, C = ({"verdict": name} for name in "abc")


@pytest.mark.parametrize(
    ("answers", "how", "choice", "dissent"),
    [
        (FRAUD, Vote(on="verdict"), "Fraud.", [FRAUD[0]]),
        ([A, {"verdict": "A", "why": 1}, B, None], Vote(on="verdict"), "a", [B]),
        ([Answer(A, confidence=0.2), Answer(B)], Vote("confidence", on="verdict"), "b", [A]),
        ([A, B, A], Vote(), A, [B]),
        (["a", "a", "b", "c"], Vote(), "a", ["b", "c"]),
        ([9000, 1, 2.5, None], Vote(take="median"), 2.5, [9000, 1]),
        ([4, 1, 3, 2], Vote(take="median"), 2, [4, 1, 3]),
        ([Answer(1, confidence=0.1), 2, 3], Vote("confidence", take="median"), 2, [1, 3]),
        ([Finding("", "", Decimal("1.10"))], Vote(on="amount", take="median"), Decimal("1.10"), []),
        (
            [["x", "y"], ["Y", "z", "z"], ["y", "x"]],
            Vote(take="items"),
            ["x", "y"],
            [["Y", "z", "z"]],
        ),
        (
            [{"y", "x"}, frozenset("xyz"), ["y"]],
            Vote(take="items"),
            ["x", "y"],
            [set("xyz"), ["y"]],
        ),
        ([[], [], ["x"]], Vote(take="items"), [], [["x"]]),
        ([{"ids": [1]}, {"ids": [1], "why": ""}], Vote(on="ids", take="items"), [1], []),
    ],
)
def test_a_vote_takes_its_choice_and_keeps_the_whole_answers(mesh, answers, how, choice, dissent):
    tally = tally_of(mesh, answers, how)
    assert (tally.choice, type(tally.choice)) == (choice, type(choice))
    assert [each.value for each in tally.dissent] == dissent


@pytest.mark.parametrize(
    ("answers", "how", "text"),
    [
        (FRAUD, Vote(), r"tied.*on="),
        ([FRAUD[0], *FRAUD], Vote(), r"not more than half.*on="),
        ([A, A, B, C], Vote(), r"not more than half.*on="),
        ([Answer(A), Answer(B, confidence=0.5)], Vote("confidence"), "on="),
        ([A, B], Vote(on="verdict"), "tied"),
        ([A, {"verdict": None}, {"verdict": None}], Vote(on="verdict"), "abstainers"),
        ([1, None, None], Vote(take="median"), "abstainers"),
        ([["x"], None, None], Vote(take="items"), "abstainers"),
        ([["x", "y"], ["x"]], Vote(take="items"), "tied"),
        ([[A], [B], [C]], Vote(take="items"), "names or ids"),
    ],
)
def test_there_is_no_choice_without_a_winner(mesh, answers, how, text):
    tally = tally_of(mesh, answers, how)
    with pytest.raises(Refused, match=text) as caught:
        _ = tally.choice
    assert caught.value.kind == "NoWinner"


@pytest.mark.parametrize(
    ("answers", "how", "text"),
    [
        (FRAUD, Vote(on="verdikt"), "one of verdict, reason, amount"),
        (["a"], Vote(on="verdict"), "leave out on="),
        ([A], Vote(on=["verdict"]), "the name of one field"),
        ([1], Vote(take="mean"), "median or items"),
        ([1], Vote("record", take="median"), "cannot weigh"),
        ([1, "2"], Vote(take="median"), "answer of member 1 is of the type str: declare"),
        ([A, A], Vote(take="median"), "member 0, member 1 is an object: name one of its fields"),
        ([1, Answer(None)], Vote(take="median"), "is Answer(None): return a bare None"),
        ([1, Decimal("NaN")], Vote(take="median"), "is NaN"),
        ([1, True], Vote(take="median"), "needs numbers"),
        (
            [1, float("nan")],
            Vote(take="median"),
            "needs numbers, but the answer of member 1 is NaN",
        ),
        ([["x"], "x"], Vote(take="items"), "needs lists or sets, but the answer of member 1 is of"),
    ],
)
def test_answers_that_do_not_fit_the_vote_are_an_error(mesh, answers, how, text):
    assert text in str(tally_of(mesh, answers, how))


PRICES = [Decimal(20), Decimal("9.50"), Decimal("9.5")]


@pytest.mark.parametrize(
    ("answers", "how", "votes"),
    [
        (PRICES, Vote(), 2),
        ([Finding("", "", it) for it in PRICES], Vote(), 2),
        ([Finding("", "", it) for it in PRICES], Vote(on="amount"), 2),
        ([[it] for it in PRICES], Vote(take="items"), 2),
        ([*PRICES, "9.50"], Vote(), 3),
        (["9.50", "9.5"], Vote(), 1),
        ([Finding(str(it), "", it) for it in PRICES], Vote(), 1),
        ([Decimal(10**40), Decimal(10**40 + 1), Decimal("sNaN")], Vote(), 1),
    ],
)
def test_equal_decimals_are_one_answer_and_texts_stay_texts(mesh, answers, how, votes):
    assert tally_of(mesh, answers, how).counts[0].votes == votes


def test_decimals_of_the_last_release_differ_by_their_spelling(mesh):
    with runs_begin_in(EARLIER):
        assert len(tally_of(mesh, PRICES, Vote()).counts) == 3


def test_equal_decimals_of_a_skill_that_is_called_by_name_are_one_answer():
    caller = Agent("caller")

    @caller.skill
    def price(place: int) -> Decimal:
        return PRICES[place]

    @caller.workflow(retries=0)
    async def priced(ctx: Context) -> str:
        return await ctx.combine([await ctx.consult("price", place=at) for at in range(3)], Vote())

    with LocalMesh(peers=1, agents=[caller], seed=1) as mesh:
        assert mesh.client.call("priced") == "9.50"


def test_missing_members_of_another_list_do_not_outnumber_the_winner(mesh):
    answers = [A, RuntimeError("down"), RuntimeError("down"), {"why": ""}, {"why": ""}]
    assert tally_of(mesh, answers, Vote(on="verdict")).choice == "a"


def test_an_answer_without_the_field_is_a_missing_member(mesh):
    cases[:] = [([A, A, Answer({"why": ""}, by="c")], Vote(on="verdict"))]
    assert mesh.client.submit("count").outcome().incomplete
    assert (cases[0].choice, cases[0].missing, cases[0].is_unanimous) == ("a", ["c"], False)


def test_an_object_of_the_last_release_wins_without_a_majority(mesh):
    with runs_begin_in(EARLIER):
        assert tally_of(mesh, [A, A, B, C], Vote()).choice == A
