"""`ctx.consult_all` gets one answer from each agent, and nobody answers in another's place."""

from typing import Any

import msgspec
import pytest

from mesh import Agent, Answer, Context, NoRetry, Refused, Result, Tally, TaskFailed, Vote
from mesh.testing import LocalMesh, explore, replay
from tests.support.swarms.jurors import WAYS, apart, hosting, juror, jury, ran

lead = Agent("lead")


@pytest.fixture(autouse=True)
def _forget_runs():
    ran.clear()


async def _consulted(ctx: Context, options: dict | None = None, pause: float = 0) -> dict:
    answers = await ctx.options(**options or {}).consult_all("check", claim="it is safe")
    tally = await ctx.tally(list(answers.values()))
    assert [each.by for each in answers.values()] == list(answers)
    if pause:
        await ctx.sleep(pause)
    said = {name: each.value for name, each in answers.items()}
    return {"said": said, "missing": tally.missing, "abstentions": tally.abstentions}


lead.workflow(name="workflow", retries=0)(_consulted)
lead.skill(name="plain", retries=0)(_consulted)
ALL = {"said": {"a": "a", "b": "b", "c": "c"}, "missing": [], "abstentions": []}
callers = pytest.mark.parametrize("caller", ["workflow", "plain"])


@pytest.mark.parametrize(
    ("ways", "is_apart"), [(WAYS, True), (["quote"] * 3, False), (["none", "none", "quote"], False)]
)
def test_each_agent_answers_once_however_it_bids(ways, is_apart):
    jurors = [juror(*each) for each in zip("cab", ways, (1, 2, 3), strict=True)]
    with (apart if is_apart else hosting)(lead, *jurors) as mesh:
        for caller in ("workflow", "plain"):
            outcome = mesh.client.submit(caller).outcome()
            assert (outcome.value, outcome.incomplete) == (ALL, False)
    assert ran == dict.fromkeys("abc", 2)


def test_long_names_and_names_with_blanks_are_told_apart():
    names = ["x" * 100 + "1", "x" * 100 + "2", "the third, too"]
    with LocalMesh(agents=[lead, *[juror(name, "none") for name in names]], seed=1) as mesh:
        assert mesh.client.call("workflow")["said"] == {name: name for name in names}


@pytest.mark.parametrize("way", WAYS)
def test_an_agent_gets_only_its_own_cached_result(way):
    with hosting(lead, *jury(way, cache=3600)) as mesh:
        mesh.client.call("check", claim="it is safe")
        ran.clear()
        assert [mesh.client.call("workflow") for _ in range(2)] == [ALL, ALL]
    assert ran == dict.fromkeys("abc", 1)


@callers
def test_other_options_apply_to_each_call(caller):
    with hosting(lead, *jury()) as mesh:
        for options in ({"key": "k"}, {"name": "jury"}, {"fresh": True}):
            assert mesh.client.options(repeats=1).call(caller, options=options | {"best": 3}) == ALL


@callers
@pytest.mark.parametrize(("cost", "options"), [(None, {}), (9, {"max_cost": 5})])
def test_an_agent_that_declines_abstains(caller, cost, options):
    with LocalMesh(agents=[lead, *jury(), juror("d", cost=cost)], seed=1) as mesh:
        outcome = mesh.client.submit(caller, options=options).outcome()
    assert outcome.value == ALL | {"said": ALL["said"] | {"d": None}, "abstentions": ["d"]}
    assert not outcome.incomplete
    assert "d" not in ran


@pytest.mark.parametrize(
    "broken",
    [
        *[{"way": way, "says": RuntimeError("no credit")} for way in WAYS],
        {"says": NoRetry("no credit")},
        {"cost": RuntimeError("no price")},
    ],
)
def test_an_agent_that_fails_is_missing_and_nobody_stands_in(broken):
    caller = "plain" if "way" in broken else "workflow"
    jurors = [*jury(broken.get("way", "quote")), juror("d", **broken)]
    with hosting(lead, *jurors, dead_letters=["check"]) as mesh:
        outcome = mesh.client.submit(caller).outcome()
        story = mesh.client.why(outcome.task)
    assert outcome.value == ALL | {"missing": ["d"]}
    assert outcome.incomplete
    assert "the answer of d to check" in story["error"]["message"]
    assert [ran[name] for name in "abc"] == [1, 1, 1]


YES, DOWN = {"verdict": "yes"}, NoRetry("no credit")


@pytest.mark.parametrize(
    ("said", "text"),
    [
        ([YES, DOWN, DOWN, DOWN, DOWN], "the missing members outnumber the winner by 4 to 1"),
        ([YES, DOWN, {"verdict": None}], "the missing members and the abstainers outnumber"),
        ([YES, DOWN, {"why": ""}], "the missing members outnumber the winner by 2 to 1"),
        ([YES, YES, DOWN, DOWN], "yes"),
    ],
)
def test_missing_members_count_against_the_winner_as_abstainers_do(said, text):
    caller = Agent("caller")

    @caller.workflow(retries=0)
    async def settle(ctx: Context) -> str:
        answers = await ctx.consult_all("check", claim="it is safe")
        tally = await ctx.tally(answers, Vote(on="verdict"))
        stored = msgspec.json.decode(msgspec.json.encode(tally), type=Tally)
        assert stored.leading == "yes"
        try:
            return stored.choice
        except Refused as error:
            return f"{error.kind}: {error.message}"

    jurors = [juror(f"j{at}", says=it) for at, it in enumerate(said)]
    with LocalMesh(peers=1, agents=[caller, *jurors], seed=1) as mesh:
        assert mesh.client.call("settle").startswith(text if text == "yes" else f"NoWinner: {text}")


@pytest.mark.parametrize(("options", "is_awaited"), [({}, True), ({"deadline": 20}, False)])
@pytest.mark.slow
def test_an_agent_that_goes_while_it_answers_is_awaited_until_the_deadline(options, is_awaited):
    slow = Agent("b")

    @slow.skill
    async def check(ctx: Context, claim: str) -> Any:
        ran["b"] += 1
        await ctx.sleep(10)
        return "b"

    with apart(lead, juror("c", "none"), juror("a", "none"), slow) as mesh:
        handle = mesh.connect("peer-1").submit("workflow", options=options)
        while not ran["b"]:
            mesh.run(1)
        mesh.kill("peer-4")
        mesh.run(60)
        mesh.restart("peer-4")
        assert handle.result()["missing"] == ([] if is_awaited else ["b"])


def test_the_call_fails_if_every_agent_does():
    with (
        LocalMesh(agents=[lead, *jury(says=NoRetry("no credit"))], seed=1) as mesh,
        pytest.raises(TaskFailed, match="no credit"),
    ):
        mesh.client.call("plain")


@pytest.mark.parametrize(("way", "returns"), [("quote", False), ("none", True)])
@pytest.mark.slow
def test_an_agent_that_has_just_gone_is_awaited_and_then_missing(way, returns):
    with apart(lead, *jury(way)) as mesh:
        mesh.kill("peer-4")
        mesh.run(15)
        handle = mesh.connect("peer-1").submit("workflow")
        mesh.run(10)
        if returns:
            mesh.restart("peer-4")
        outcome = handle.outcome()
    without = ALL | {"said": {"a": "a", "c": "c"}, "missing": ["b"]}
    assert (outcome.value, outcome.incomplete) == ((ALL, False) if returns else (without, True))


@pytest.mark.parametrize(
    ("jurors", "options", "text"),
    [
        (0, {}, "no agent has the skill check"),
        (1, {}, "only the agent c has the skill check"),
        (3, {"requires": "gpu"}, "no agent has the skill check and the label gpu"),
        (3, {"one_per": "model"}, "two different labels that begin with 'model:'"),
        (3, {"best": 1}, "expected at least 2"),
        (3, {"one_per": "model:a"}, "before its colon"),
        (3, {"to": "peer-1"}, "leave out `to`"),
    ],
)
def test_an_impossible_panel_is_refused_before_anybody_is_paid(jurors, options, text):
    caller = "workflow" if jurors else "plain"
    with (
        LocalMesh(peers=1, agents=[lead, *jury()[:jurors]], dead_letters=[caller]) as mesh,
        pytest.raises(TaskFailed, match=text),
    ):
        mesh.client.call(caller, options=options)
    assert not ran


CHOICES = [
    ({"best": 2}, "ac"),
    ({"best": 9}, "abcde"),
    ({"one_per": "model"}, "bcd"),
    ({"one_per": "model", "best": 2}, "bc"),
    ({"requires": "model:x"}, "ac"),
]


@pytest.mark.parametrize(("way", "caller"), [("quote", "workflow"), ("price", "plain")])
def test_options_choose_by_bids_and_by_labels(way, caller):
    models = {"c": ["model:x"], "a": ["model:x"], "b": ["model:y"], "d": ["model:z"], "e": []}
    jurors = [juror(it, way, at, labels=models[it]) for at, it in enumerate(models, 1)]
    with hosting(lead, *jurors) as mesh:
        for options, asked in CHOICES:
            ran.clear()
            assert list(mesh.client.call(caller, options=options)["said"]) == list(asked)
            assert ran == dict.fromkeys(asked, 1)


def test_the_best_few_leave_out_those_that_decline():
    agents = [lead, *jury(), juror("d", cost=None), juror("e", cost=None)]
    with LocalMesh(agents=agents, seed=1) as mesh:
        assert mesh.client.call("workflow", options={"best": 4}) == ALL


def test_an_ordinary_call_refuses_the_options_of_a_panel():
    caller = Agent("caller")

    @caller.skill(retries=0)
    async def once(ctx: Context) -> str:
        return await ctx.options(best=2).call("check", claim="")

    with (
        LocalMesh(peers=1, agents=[caller, *jury()], dead_letters=["once"]) as mesh,
        pytest.raises(TaskFailed, match=r"ctx\.consult_all"),
    ):
        mesh.client.call("once")


@pytest.mark.slow
def test_a_workflow_keeps_its_panel_when_an_agent_has_gone():
    with apart(lead, *jury()) as mesh:
        client = mesh.connect("peer-1")
        handle = client.submit("workflow", options={"best": 3}, pause=40)
        mesh.run(10)
        mesh.kill("peer-4")
        assert handle.result() == ALL
        replay(client.export(handle.id), lead)
    assert ran == dict.fromkeys("abc", 1)


def test_the_retry_of_a_workflow_pays_for_no_answer_again():
    caller = Agent("caller")

    @caller.workflow
    async def shaky(ctx: Context) -> dict:
        found = await _consulted(ctx, {"best": 3})
        if ctx.attempt == 1:
            raise RuntimeError("it has a bad day")
        return found

    with hosting(caller, *jury()) as mesh:
        assert mesh.client.call("shaky") == ALL
    assert ran == dict.fromkeys("abc", 1)


@pytest.mark.parametrize("way", WAYS)
def test_each_score_counts_for_the_agent_that_has_answered(way):
    caller = Agent("caller")
    jurors = [
        juror("a", way, 1, Answer("yes", by="somebody else", reason="it has tests")),
        juror("b", way, 2, Result("no", confidence=0.5)),
    ]

    @caller.workflow(retries=0)
    async def scored(ctx: Context) -> list:
        answers = await ctx.consult_all("check", claim="it is safe")
        tally = await ctx.tally(answers, Vote("confidence"))
        for vote in tally.votes:
            assert vote.task == answers[vote.by].task
            await ctx.feedback(vote, score=vote.value == "no")
        with pytest.raises(ValueError, match="nothing to score"):
            await ctx.feedback(Answer("yes"), score=1)
        await ctx.sleep(5)
        return [tally.choice, await ctx.combine(answers, Vote("feedback")), tally.votes[0].reason]

    with hosting(caller, *jurors) as mesh:
        assert mesh.client.call("scored") == ["yes", "no", "it has tests"]
        rows = {row["agent"]: (row["scores"], row["feedback"]) for row in mesh.client.records()}
    assert rows == {"a": (1, 0), "b": (1, 1)}


@pytest.mark.slow
def test_a_restart_of_all_peers_does_not_shrink_the_panel():
    with apart(lead, *jury()) as mesh:
        assert mesh.client.call("workflow") == ALL
        for peer in mesh.peers:
            mesh.kill(peer)
        for peer in mesh.peers[:-1]:
            mesh.restart(peer)
        handle = mesh.connect("peer-1").submit("workflow")
        mesh.run(8)
        mesh.restart("peer-4")
        assert handle.result() == ALL


@pytest.mark.parametrize("way", ["quote", "none"])
@pytest.mark.slow
def test_a_voter_can_ask_every_agent(way):
    caller = Agent("caller")

    @caller.skill
    async def poll(ctx: Context) -> str:
        return "".join((await _consulted(ctx))["said"].values())

    with hosting(caller, *jury(way)) as mesh:
        assert mesh.client.decide("poll").choice == "abc"


def _best_of_four(mesh):
    outcome = mesh.client.submit("workflow", options={"best": 3}).outcome()
    assert (outcome.value, outcome.incomplete) == (ALL, False)
    assert len(mesh.client.why(outcome.task)["children"]) == 1 + 3
    assert "d" not in ran


test_a_choice_by_bids_survives_every_fault = pytest.mark.slow(
    explore(agents=[lead, *jury(), juror("d", cost=50)], runs=100, seed=1)(_best_of_four)
)
