"""`ctx.tally` counts as the electors do, and has a choice only if an answer has won."""

from typing import Any

import pytest

from mesh import Agent, Answer, Best, Bid, Context, Deliberate, Escalate, NoRetry, TaskFailed, Vote
from mesh.agent.jobs.authors import MAPPED_LIMIT
from mesh.agent.rules import same_answer
from mesh.testing import LocalMesh, replay
from tests.support.tasks.earlier_runs import runs_begin_in

agent = Agent("jury")
shown = []


@agent.skill
def says(it: Any) -> Any:
    if it == "fails":
        raise NoRetry("the reply was cut off")
    return it


def member(name, *turns):
    """Declares a skill that gives its second answer once it has heard others."""

    @agent.skill(name=name)
    def answer(question: Any = None, answers: list[dict] = ()) -> Any:
        shown.append(answers)
        return says(turns[-1] if answers else turns[0])


member("sound", "right")
member("wrong_a", "wrong")
member("wrong_b", "wrong")
member("silent", None)
member("broken", "fails")
member("late", None, "Right.")
member("first", 0)


@agent.workflow(strict=True, retries=0)
async def mapped(ctx: Context, said: list, weigh: str = "") -> Any:
    answers = await ctx.map(says, [{"it": each} for each in said], return_exceptions=True)
    assert type(answers) is list, "a subclass would break libraries that look at the exact type"
    tally = await ctx.tally(answers, Vote(weigh))
    if not tally.is_tie:
        assert await ctx.combine(answers, Vote(weigh)) is tally.choice
    return tally


@agent.workflow(strict=True, retries=0)
async def gathered(ctx: Context, members: list[str], way: str = "call", weigh: str = "") -> Any:
    answers = await ctx.gather(*map(getattr(ctx, way), members), allow_partial=True)
    return await ctx.tally(answers, Vote(weigh, of=way))


@agent.workflow(strict=True, retries=0)
async def debate(ctx: Context, how: dict) -> Any:
    return await ctx.tally([], Deliberate(**how))


@agent.workflow(strict=True, retries=0)
async def pick(ctx: Context, shuffle: bool) -> Any:
    answers = await ctx.gather(ctx.call("sound"), ctx.consult("wrong_a"), ctx.consult("wrong_b"))
    return await ctx.tally(answers, Best("first", shuffle=shuffle))


@agent.workflow(strict=True)
async def everything(ctx: Context) -> list:
    answers = [await ctx.consult("silent"), None, ValueError("x"), Answer("a")]
    return [type(each).__name__ for each in await ctx.combine(answers)]


@agent.skill
async def plain_blank(ctx: Context) -> str:
    return await ctx.combine([""], Vote())


@agent.workflow(strict=True)
async def authorless(ctx: Context, more: int) -> list:
    answers = await ctx.map("sound", [{}])
    await ctx.map("sound", [{}] * more)
    tallies = [await ctx.tally(each, Vote("record", of="x")) for each in (answers, answers[:])]
    return [each.votes[0].by for each in tallies]


@pytest.fixture(scope="module")
def mesh():
    with LocalMesh(peers=1, agents=agent, seed=1) as made:
        yield made


def ended(mesh, skill, **inputs):
    handle = mesh.client.submit(skill, **inputs)
    end = handle.outcome()
    assert end.state == "done", end.error
    replay(mesh.client.export(handle.id), agent)
    return end


@pytest.mark.parametrize(
    ("minority", "majority"),
    [
        ("no", ["Yes", "yes.", " YES"]),
        (7, [12, 12.0, 12]),
        (1, [True, True, True]),
        ("none", ["seat 12A", "SEAT 12A.", "Seat 12A"]),
        (["none"], [["2 PRs"], ["2 prs"], ["2 Prs"]]),
        ("5 W", ["5 mW", "5 mw", "5 mW"]),
        ({"is": "hold"}, [{"is": "Ship"}, {"is": "ship"}, {"is": "ship."}]),
        ("Weg", ["Straße", "STRASSE", "strasse"]),
        ("short", ["a\n  b" * 9000, "a b" * 9000, "A B" * 9000]),
    ],
    ids=range(9),
)
def test_several_spellings_are_one_answer(mesh, minority, majority):
    end = ended(mesh, "mapped", said=[minority, minority, *majority])
    tally = end.value
    assert (tally["choice"], tally["margin"], end.warnings) == (majority[0], 1, ())
    assert [each["votes"] for each in tally["counts"]] == [3, 2]
    assert tally["dissent"] == [{"value": minority, "by": "says"}] * 2


@pytest.mark.parametrize("way", ["call", "consult"])
def test_a_tally_names_who_abstained_and_who_failed(mesh, way):
    end = ended(mesh, "gathered", members=["silent", "broken", "silent", "sound"], way=way)
    tally = end.value
    assert (tally["leading"], tally["decided_by"], tally["rounds"]) == ("right", "vote", 0)
    assert (tally["abstentions"], tally["missing"]) == (["silent"] * 2, ["broken"])
    assert end.incomplete


@pytest.mark.parametrize("way", ["call", "consult"])
@pytest.mark.parametrize(
    ("members", "choice"),
    [
        (["silent", "sound"], "right"),
        (["sound", "silent"], "right"),
        (["sound", "silent", "silent"], None),
    ],
)
def test_a_winner_needs_as_many_votes_as_there_are_abstainers(mesh, members, choice, way):
    end = ended(mesh, "gathered", members=members, way=way)
    assert (end.value["choice"], end.value["leading"], end.warnings) == (choice, "right", ())


def test_none_wins_without_a_warning_as_an_answer(mesh):
    end = ended(mesh, "mapped", said=["fraud", {"value": None}, {"value": None}])
    assert (end.value["choice"], end.warnings) == (None, ())


@pytest.mark.parametrize(
    ("one", "two"),
    [
        ({"file": "readme.md"}, {"file": "README.md"}),
        (["userid"], ["userId"]),
        ("print(\u201chi\u201d)", 'print("hi")'),
    ],
)
def test_the_commonest_spelling_is_the_choice(mesh, one, two):
    assert ended(mesh, "mapped", said=[one, two, two]).value["choice"] == two
    assert ended(mesh, "mapped", **sure((one, 0.2), (one, 0.2), (two, 0.9))).value["choice"] == two


@pytest.mark.parametrize(
    ("said", "choice"),
    [
        (["Paris", "paris", "paris"], "Paris"),
        (["Yes", "yes.", "yes."], "yes."),
        (["none", "none", "8 B", "8 b", "8 b"], "8 B"),
        (["none", "none", "none", "64 KB", "64 KB", "64 Kb", "64 Kb"], "none"),
        (["5 mW", "5 MW", "5 Mw", "off", "off"], "off"),
    ],
)
def test_a_choice_is_the_commonest_spelling_apart_from_case(mesh, said, choice):
    assert ended(mesh, "mapped", said=said).value["choice"] == choice


def test_case_tells_known_units_apart():
    pairs = [("KB", "Kb"), ("kB", "Kb"), ("GiB", "Gib"), ("mAh", "MAh"), ("mIU", "MIU")]
    assert not any(same_answer(f"4 {one}", f"4 {other}") for one, other in pairs)
    assert same_answer("4 KB", "4 kB")


@agent.workflow(strict=True)
async def compared(ctx: Context) -> list:
    units = [same_answer("5 mW", other) for other in ("5 mw", "5 MW")]
    return [await ctx.combine(["a", "A.", "A."], Vote()), *units]


@pytest.mark.parametrize(
    ("version", "told"), [(12, ["a", False, False]), (13, ["A.", True, False])]
)
def test_a_run_counts_by_the_rules_of_the_version_in_which_it_began(version, told):
    with runs_begin_in(version), LocalMesh(peers=1, agents=agent) as mesh:
        assert mesh.client.call("compared") == told


@agent.workflow(strict=True)
async def doubted(ctx: Context, stated: list[float]) -> str:
    how = Deliberate(agents=["echo_0", "echo_1"], question=stated, escalate=Escalate(below=0.7))
    return await ctx.combine([], how)


for place in (0, 1):
    agent.skill(name=f"echo_{place}")(
        (lambda at: lambda question, answers: Answer("pay", confidence=question[at]))(place)
    )


@pytest.mark.parametrize(
    ("stated", "asks"), [([30, 0.3], True), ([30, 30], True), ([90, 85], False), ([1, 0.9], False)]
)
def test_a_percentage_does_not_keep_a_debate_from_asking_a_person(mesh, stated, asks):
    run = mesh.client.submit("doubted", stated=stated)
    mesh.run(5)
    asked = [it["about"]["why"] for it in mesh.questions()]
    run.cancel()
    assert ["not between 0 and 1" in why for why in asked] == [True] * asks


def test_an_exception_is_a_missing_member_however_often_it_is_counted(mesh):
    end = ended(mesh, "mapped", said=["fails", "ship"])
    assert (end.value["choice"], end.value["missing"], end.incomplete) == ("ship", ["says"], True)
    assert mesh.client.task(end.task)["error"]["message"].count("cut off") == 1


@pytest.mark.parametrize(("said", "why"), [(["fails", None], "cut off"), ([None], "no answer")])
def test_a_vote_without_answers_fails(mesh, said, why):
    with pytest.raises(TaskFailed, match=why):
        mesh.client.call("mapped", said=said)


def test_all_keeps_everything_but_a_bare_none(mesh):
    end = ended(mesh, "everything")
    assert (end.value, end.incomplete) == (["NoneType", "ValueError", "str"], False)


def sure(*pairs):
    said = [{"value": value, "confidence": confidence} for value, confidence in pairs]
    return {"said": said, "weigh": "confidence"}


@pytest.mark.parametrize(
    ("inputs", "choice", "warning"),
    [
        ({"said": [" ", "", "a"]}, " ", "an empty answer has won"),
        (sure(("a", 40), ("b", 85)), "b", "the confidence of says (40), says (85)"),
        (sure(("a", 0.9), ("a", 85)), "a", "the confidence of says (85)"),
        (sure(("a", 0.9), ("a", 1), ("b", 85)) | {"weigh": ""}, "a", "the confidence of says (85)"),
    ],
)
def test_a_doubtful_choice_stands_with_a_warning(mesh, inputs, choice, warning):
    end = ended(mesh, "mapped", **inputs)
    assert (end.value["choice"], end.value["is_tie"]) == (choice, False)
    assert [warning in each for each in end.warnings] == [True]


@pytest.mark.parametrize(
    "inputs", [{"said": ["b", "a", "a", "b"]}, sure(("b", 0.3), ("a", 0.1), ("a", 0.2))]
)
def test_a_tie_has_no_choice(mesh, inputs):
    tally = ended(mesh, "mapped", **inputs).value
    assert (tally["choice"], tally["leading"], tally["is_tie"]) == (None, "b", True)


def test_a_vote_without_a_winner_changes_no_record(mesh):
    ended(mesh, "gathered", members=["late", "first", "wrong_b"], way="consult", weigh="record")
    assert mesh.client.board.get("records/consult/first/won") is None


def test_a_plain_skill_logs_the_warning(mesh):
    before = len(mesh.logs)
    assert mesh.client.call("plain_blank") == ""
    assert [it.level for it in mesh.logs[before:] if "empty answer" in it.text] == ["warning"]


def test_a_percentage_does_not_outvote_fractions(mesh):
    with pytest.raises(TaskFailed, match=r"confidence of says \(85\) is not between 0 and 1"):
        mesh.client.call("mapped", **sure(("hold", 0.9), ("hold", 0.9), ("ship", 85)))


def test_a_debater_that_abstains_is_not_shown_and_is_asked_again(mesh):
    shown.clear()
    end = ended(mesh, "debate", how={"agents": ["late", "wrong_a", "broken", "sound"], "rounds": 2})
    tally = end.value
    assert [each["by"] for each in shown[-1]] == ["wrong_a", "sound"]
    assert (tally["choice"], tally["decided_by"], tally["rounds"]) == ("Right.", "vote", 2)
    assert (tally["abstentions"], tally["missing"]) == ([], ["broken"])
    assert ["no agreement" in each for each in end.warnings] == [True]


@pytest.mark.parametrize(("others", "leading"), [(["sound"], "right"), ([], None)])
def test_a_debate_in_which_most_abstain_uses_all_rounds_and_has_no_choice(mesh, others, leading):
    end = ended(mesh, "debate", how={"agents": ["silent", "silent", *others]})
    assert (end.value["choice"], end.value["leading"], end.value["rounds"]) == (None, leading, 3)
    assert (len(end.value["votes"]), end.warnings) == (len(others), ())


def test_a_judge_sees_neither_order_nor_authors_after_a_shuffle(mesh):
    tally = ended(mesh, "pick", shuffle=False).value
    assert [each["by"] for each in shown[-1]] == ["", "wrong_a", "wrong_b"]
    assert (tally["votes"][0]["by"], tally["decided_by"], tally["margin"]) == ("sound", "judge", -1)
    choices = set()
    for _ in range(12):
        tally = ended(mesh, "pick", shuffle=True).value
        assert {each["by"] for each in shown[-1]} == {""}
        assert tally["choice"] == shown[-1][0]["value"]
        choices.add(tally["choice"])
    assert choices == {"right", "wrong"}


def test_gathered_answers_build_the_records_of_their_skills(mesh):
    for members in [["sound"] * 3 + ["wrong_a", "wrong_b"]] * 3 + [["wrong_a", "wrong_b", "sound"]]:
        end = ended(mesh, "gathered", members=members, weigh="record")
    assert (end.value["choice"], end.warnings) == ("right", ())


@pytest.mark.parametrize(("more", "by"), [(1, "sound"), (MAPPED_LIMIT, "")])
def test_a_copied_or_forgotten_list_has_no_authors_and_says_so(mesh, more, by):
    end = ended(mesh, "authorless", more=more)
    assert end.value == [by, ""]
    assert ["without an author" in each for each in end.warnings] == [True]


def test_feedback_outweighs_a_shared_mistake():
    def bidder(name, value):
        made = Agent(f"the_{name}")
        made.skill(name=name)(lambda: value)
        made.quote(name)(lambda: Bid(cost=1))
        return made

    chair, values = Agent("chair"), {"clone_a": "wrong", "clone_b": "wrong", "expert": "right"}

    @chair.workflow(strict=True)
    async def poll(ctx: Context, prefix: str = "") -> str:
        children = [await ctx.submit(name) for name in values]
        said = await ctx.gather(*children)
        if prefix:
            said = [Answer(it, by=prefix + name) for name, it in zip(values, said, strict=True)]
        tally = await ctx.tally(said, Vote("feedback"))
        for child in children:
            await ctx.feedback(child, score=await child == "right")
        return tally.choice

    agents = [chair, *map(bidder, values, values.values())]
    with LocalMesh(peers=1, agents=agents, seed=1) as mesh:
        ends = [mesh.client.submit("poll").outcome() for _ in range(3)]
        assert (ends[0].value, ends[2].value, ends[2].warnings) == ("wrong", "right", ())
        assert ["none of their authors" in each for each in ends[0].warnings] == [True]
        assert mesh.client.call("poll", prefix="the_") == "right"
        replay(mesh.client.export(ends[0].task), chair)
