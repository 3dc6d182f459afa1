"""Scores move work to the better agent without any option, however the agents state prices."""

import pytest

from mesh import Agent, Bid, Context, Refused
from mesh.cli.tasks.why import task_lines
from mesh.testing import LocalMesh

QUOTE, STANDING = "quote", "standing"


def classifier(name, bid=None, how=QUOTE, **options):
    agent = Agent(name)

    @agent.skill(**options)
    async def classify(ctx: Context, seconds: float = 0) -> str:
        await ctx.sleep(seconds or (bid and bid.seconds) or 0)
        return name

    if bid is not None and how == QUOTE:
        agent.quote(classify)(lambda: bid)
    elif bid is not None:
        agent.bid(lambda offer: bid)
    return agent


def apart(*agents, peers=0):
    hosts = {f"peer-{at + 1}": agent for at, agent in enumerate(agents)}
    return LocalMesh(peers=peers or len(agents), agents=hosts, seed=1)


def scored_winners(client, count):
    """Call the skill. "sloppy" is right in one task of three, and others in nine of ten."""
    winners = []
    for number in range(count):
        handle = client.options(key=str(number)).submit("classify")
        winners.append(name := handle.result())
        nth = winners.count(name)
        client.feedback(handle, score=nth % 3 == 1 if name == "sloppy" else nth % 10 != 2)
    return winners


def last_award(client):
    (handle := client.submit("classify")).result()
    story = client.why(handle.id)
    return story["lots"][0], "\n".join(task_lines(story))


@pytest.mark.parametrize("how", [QUOTE, STANDING])
@pytest.mark.parametrize(
    ("cheap", "dear"),
    [
        (Bid(usd=0.002, confidence=0.9), Bid(usd=0.02, confidence=0.9)),
        (Bid(usd=3), Bid(usd=30)),
        (Bid(cost=0.01, confidence=0.5), Bid(cost=0.1, confidence=0.9)),
        (Bid(seconds=0.2, cost=0.1), Bid(seconds=2, cost=1)),
        (None, Bid(usd=0.02)),
    ],
)
def test_a_third_loses_to_nine_tenths_at_ten_times_the_price(how, cheap, dear):
    with apart(classifier("sloppy", cheap, how), classifier("careful", dear, how)) as mesh:
        winners = scored_winners(mesh.client, 30)
    assert winners[0] == "sloppy"
    assert winners[15:].count("sloppy") <= 2, winners


@pytest.mark.parametrize("layout", ["one peer", "every peer", "apart"])
def test_scores_move_the_work_of_agents_without_any_price(layout):
    agents = [classifier("sloppy"), classifier("careful")]
    peers = 1 if layout == "one peer" else 3
    hosts = {"peer-1": agents[0], "peer-2": agents[1]} if layout == "apart" else agents
    with LocalMesh(peers=peers, agents=hosts, seed=1) as mesh:
        winners = scored_winners(mesh.client, 30)
        assert winners[15:].count("sloppy") <= 2, winners
        assert {row["agent"] for row in mesh.client.records()} <= {"sloppy", "careful"}
        mesh.run(2)
        for peer in mesh.peers:
            mesh.kill(peer)
            mesh.restart(peer)
            mesh.run(5)
        assert {mesh.connect(peer).call("classify") for peer in mesh.peers} == {"careful"}


def test_agents_without_a_price_that_score_alike_share_a_burst():
    with LocalMesh(peers=1, agents=[classifier("a"), classifier("b")], seed=1) as mesh:
        for handle in mesh.client.submit_many("classify", [{"seconds": 1}] * 4):
            handle.result()
            mesh.client.feedback(handle, score=1)
        assert set(mesh.client.map("classify", [{"seconds": 1}] * 2)) == {"a", "b"}


def test_the_worse_agent_without_a_price_gets_the_work_while_the_better_one_is_away():
    with apart(classifier("sloppy"), classifier("careful"), peers=3) as mesh:
        scored_winners(mesh.client, 12)
        mesh.kill("peer-2")
        assert mesh.client.call("classify") == "sloppy"
        mesh.restart("peer-2")
        mesh.run(10)
        assert mesh.client.call("classify") == "careful"


def test_a_better_agent_that_breaks_does_not_use_up_the_retries_at_its_other_hosts():
    careful, is_broken = Agent("careful"), False

    @careful.skill
    async def classify(ctx: Context, seconds: float = 0) -> str:
        if is_broken:
            raise ValueError("its key has expired")
        return "careful"

    with LocalMesh(peers=3, agents=[classifier("sloppy"), careful], seed=1) as mesh:
        scored_winners(mesh.client, 10)
        is_broken = True
        assert set(mesh.client.map("classify", [{}] * 4)) == {"sloppy"}


def test_a_score_without_a_bid_is_corrected_after_the_rival_has_gone():
    with apart(classifier("a"), classifier("b"), peers=3) as mesh:
        (handle := mesh.client.options(to="peer-1").submit("classify")).result()
        assert mesh.client.feedback(handle, score=0)["agent"] == "a"
        mesh.kill("peer-2")
        mesh.run(15)
        assert mesh.client.feedback(handle, score=1)["previous"] == 0
        assert [(row["agent"], row["feedback"]) for row in mesh.client.records()] == [("a", 1)]


def test_a_score_reaches_rivals_without_a_price_through_a_workflow_or_says_why_not():
    desk = Agent("desk")

    @desk.workflow
    async def relay(ctx: Context, prefix: str) -> str:
        return prefix + await ctx.call("classify")

    with LocalMesh(peers=1, agents=[classifier("a"), classifier("b"), desk], seed=1) as mesh:
        same, other = (mesh.client.submit("relay", prefix=it) for it in ("", "by "))
        name, _ = same.result(), other.result()
        assert mesh.client.feedback(same, score=1)["agent"] == name
        with pytest.raises(Refused, match=r"Unattributed.*of classify"):
            mesh.client.feedback(other, score=0)


@pytest.mark.parametrize("how", [QUOTE, STANDING])
def test_why_shows_what_an_error_costs_from_the_first_score_on(how):
    bids = {"sloppy": Bid(usd=0.002, seconds=1), "careful": Bid(usd=0.02, seconds=1)}
    with apart(*[classifier(name, bid, how) for name, bid in bids.items()]) as mesh:
        award, text = last_award(mesh.client)
        assert "usd_per_error" not in award
        assert "an error" not in text
        scored_winners(mesh.client, 1)
        mesh.run(2)
        award, text = last_award(mesh.client)
        assert award["is_error_assumed"]
        assert award["usd_per_error"] == pytest.approx(50 * 0.003, rel=0.05)
        assert "an error is taken to cost $0.1" in text
        award, text = last_award(mesh.client.options(usd_per_error=0.5))
        assert (award["usd_per_error"], award["is_error_assumed"]) == (0.5, False)
        assert "an error costs $0.50 (a score of 500), as usd_per_error states" in text


@pytest.mark.parametrize("cost", [0, "retry"])
def test_a_stated_cost_of_errors_replaces_the_assumed_one(cost):
    bids = {"sloppy": Bid(usd=0.002), "careful": Bid(usd=0.02)}
    with apart(*[classifier(name, bid, usd_per_error=cost) for name, bid in bids.items()]) as mesh:
        assert set(scored_winners(mesh.client, 8)) == {"sloppy"}
    with pytest.raises((TypeError, ValueError), match="usd_per_error"):
        classifier("a", usd_per_error="much")
