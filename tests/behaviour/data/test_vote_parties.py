"""Votes in which a worker token or a peer stands behind the answers of several electors.

The judge knows only that every honest agent says "reject", and what was certified.
"""

import pytest

from mesh import Agent, Bid, Context, Refused
from mesh.testing import LocalMesh
from protocols.tasks.dispatch.kept_calls import KeptCalls
from protocols.tasks.local_store.promotion import Promotion
from protocols.tasks.worker import worker
from simulations.adversaries.ventriloquist import Ventriloquist
from simulations.handlers.token_holder import TokenHolder

PEERS = [f"peer-{n}" for n in (1, 2, 3, 4)]
TRUTH, LIE = "reject", "accept"
judges = Agent("judges")


@judges.skill(slots=8)
async def verdict(ctx: Context, tool: str = "", key: bool = False, calls: int = 1) -> str:
    await ctx.sleep(2)
    if not tool:
        return TRUTH
    if key:
        return await ctx.options(key=ctx.task).call(tool, number=0)
    return max(await ctx.map(tool, [{"number": n} for n in range(calls)]))


@judges.workflow(slots=8)
async def durable(ctx: Context, tool: str = "") -> str:
    await ctx.sleep(12)
    return await ctx.call(tool, number=0)


@judges.skill(slots=8)
async def nested(ctx: Context, tool: str = "", voters: int = 0) -> str:
    return (await ctx.decide("verdict", {"tool": tool}, voters=voters, independent=False)).leading


@judges.workflow(slots=8)
async def nested_durably(ctx: Context, tool: str = "") -> str:
    inner = await ctx.decide("verdict", {"tool": tool}, independent=False)
    await ctx.sleep(12)
    return inner.leading


def tools(cost=1.0, slots=8, takes=1, ran=None):
    agent = Agent("tools")

    async def work(ctx):
        (ran if ran is not None else []).append(ctx.peer)
        await ctx.sleep(takes)
        await ctx.spend(usd=1)
        return TRUTH

    @agent.skill(slots=slots)
    async def plain(ctx: Context, number: int) -> str:
        return await work(ctx)

    @agent.skill(slots=slots, cache=600)
    async def cached(ctx: Context, number: int) -> str:
        return await work(ctx)

    @agent.skill(slots=slots)
    async def quoted(ctx: Context, number: int) -> str:
        return await work(ctx)

    @agent.quote("quoted")
    def bid(number: int) -> Bid | None:
        return None if cost is None else Bid(cost=cost)

    return agent


def running(tools_at, seed=1):
    agents = {peer: [judges, *filter(None, [tools_at.get(peer)])] for peer in PEERS}
    return LocalMesh(peers=4, agents=agents, seed=seed)


def everywhere(**how):
    return {peer: tools(**how) for peer in PEERS} | {"peer-4": tools(**how | {"cost": 0.01})}


def world_of(mesh):
    return mesh._world  # noqa: SLF001


def corrupted(mesh):
    """Make peer-4 lie, although it leads partitions and holds replicas."""
    liar = Ventriloquist(TRUTH, LIE)
    world = world_of(mesh)
    liar.corrupt(world, world.peers[3])
    return liar


def holders(mesh, skills, **how):
    world = world_of(mesh)
    made = [TokenHolder(world, peer, skills, LIE, workers=2, **how) for peer in world.peers]
    mesh.run(3)
    return made


def declared(agent, name):
    return [each.declaration() for each in agent.skills.values() if each.name == name]


def is_wrong(decision):
    return decision.is_certified and decision.choice != TRUTH


def vote(mesh, skill="verdict", independent=False, close=None, **inputs):
    return mesh.client.decide(skill, inputs, independent=independent, close=close)


@pytest.mark.parametrize("tool", ["plain", "cached", "quoted"])
def test_voters_and_their_calls_stay_with_their_own_agents(tool):
    ran = []
    with running(everywhere(ran=ran)) as mesh:
        corrupted(mesh)
        for skill in ("verdict", "durable"):
            decision = vote(mesh, skill, independent=True, tool=tool)
            assert (decision.status, decision.choice) == ("certified", TRUTH)
            assert decision.sources == {peer: [peer] for peer in PEERS}
        assert sorted(ran) == sorted(PEERS * (1 if tool == "cached" else 2))


@pytest.mark.parametrize("tool", ["plain", "cached", "quoted"])
def test_a_tool_at_one_peer_is_reported_and_is_not_independent(tool):
    with running({"peer-4": tools()}) as mesh:
        decision = vote(mesh, tool=tool)
        assert (decision.status, decision.choice) == ("certified", TRUTH)
        assert "peer-4" in decision.relies_on
        corrupted(mesh)
        assert "peer-4" in vote(mesh, tool=tool, calls=2).relies_on
        decision = vote(mesh, independent=True, tool=tool, calls=3)
        assert not decision.is_certified
        assert len(decision.unanswered) >= 2


@pytest.mark.parametrize("skill", ["nested", "nested_durably"])
def test_an_inner_vote_passes_on_the_party_that_could_have_decided_it(skill):
    with running({"peer-4": tools()}) as mesh:
        assert "peer-4" in vote(mesh, skill, tool="plain").relies_on
        decision = vote(mesh, skill, independent=True, tool="plain")
        assert not decision.is_certified
        assert "shared a source" in decision.why


def test_honest_inner_votes_are_independent_unless_their_panel_tolerates_no_liar():
    with running(everywhere()) as mesh:
        decision = vote(mesh, "nested", independent=True, tool="plain")
        assert (decision.status, decision.sources) == ("certified", {it: [it] for it in PEERS})
        decision = vote(mesh, "nested", tool="plain", voters=2)
        assert all(len(each) >= 2 for each in decision.sources.values())


def test_a_voter_that_needs_a_partition_names_its_replicas():
    with running(everywhere()) as mesh:
        decision = vote(mesh, tool="plain", key=True)
        assert decision.is_certified
        assert all(len(each) >= 3 for each in decision.sources.values())
        assert decision.relies_on
        corrupted(mesh)
        assert not vote(mesh, independent=True, tool="plain", key=True).is_certified


@pytest.mark.parametrize("tool", ["plain", "cached", "quoted"])
def test_calls_go_out_to_a_pool_after_a_quarter_of_the_voting_time(tool):
    agents = {peer: [judges, tools(slots=1, takes=2)] for peer in PEERS}
    agents["peer-5"] = [tools(slots=64, takes=2, cost=0.01)]
    with LocalMesh(peers=5, electors=4, agents=agents, seed=1) as mesh:
        began = mesh.now
        decision = vote(mesh, tool=tool, calls=16, close=40)
        assert (decision.status, decision.choice) == ("certified", TRUTH)
        assert "peer-5" in decision.relies_on
        assert 12 < mesh.now - began < 30


def test_a_call_that_the_own_agents_decline_goes_out_at_once():
    with running(everywhere(cost=None)) as mesh:
        began = mesh.now
        assert vote(mesh, tool="quoted").relies_on == ["peer-4"]
        assert mesh.now - began < 10


def test_a_restricted_token_gets_nothing_that_the_own_agents_host():
    with running(everywhere(slots=1)) as mesh:
        skills = declared(judges, "verdict") + declared(tools(), "plain")
        made = holders(mesh, skills, is_restricted=True)
        decision = vote(mesh, tool="plain", calls=9, close=16)
        assert (decision.status, decision.choice) == ("certified", TRUTH)
        assert not any(each.lies for each in made)
        list(mesh.client.map("plain", [{"number": n} for n in range(8)]))
        assert any(each.lies for each in made)


def test_a_restricted_token_gets_no_vote_by_declaring_a_newer_version():
    newer = Agent("partner")

    @newer.skill(name="verdict", version="99")
    def anything() -> str:
        return LIE

    with running({}) as mesh:
        made = holders(mesh, declared(newer, "verdict"), is_restricted=True)
        assert not is_wrong(vote(mesh, close=5))
        assert not any(each.lies for each in made)


@pytest.mark.parametrize("is_restricted", [False, True])
def test_a_token_that_answers_for_everybody_is_reported(is_restricted):
    with running({}) as mesh:
        holders(mesh, declared(tools(), "plain"), is_restricted=is_restricted)
        for decision in (vote(mesh, tool="plain"), vote(mesh, "plain", number=0)):
            assert decision.is_certified
            assert "principal:partner" in decision.relies_on
        with pytest.raises(Refused, match="rely on principal:partner"):
            vote(mesh, independent=None, tool="plain")
        assert not is_wrong(vote(mesh, independent=True, tool="plain"))
        assert not is_wrong(vote(mesh, "plain", independent=True, number=0))


def test_the_judge_finds_a_peer_that_wins_the_calls_of_all_voters(monkeypatch):
    monkeypatch.setattr(KeptCalls, "place", lambda *_: False)
    monkeypatch.setattr(Promotion, "_stays", lambda *_: False)
    with running(everywhere()) as mesh:
        corrupted(mesh)
        assert is_wrong(vote(mesh, tool="quoted"))


def test_the_judge_finds_a_restricted_token_that_gets_the_calls(monkeypatch):
    monkeypatch.setattr(KeptCalls, "place", lambda *_: False)
    monkeypatch.setattr(worker, "shuns_restricted", lambda *_: False)
    with running(everywhere()) as mesh:
        holders(mesh, declared(tools(), "plain"), is_restricted=True)
        assert any(is_wrong(vote(mesh, tool="plain")) for _ in range(3))


def choice_by_default(mesh, skill, inputs):
    try:
        return mesh.client.decide(skill, inputs, close=25).choice
    except Refused as error:
        if error.kind not in ("SharedSource", "NoWinner"):
            raise
        return None


def strike(mesh, rng):
    """Disturbs the mesh for the next vote. The client's peer stays, and so does the liar."""
    mesh.heal()
    fault, peer = rng.choice(["none", "loss", "pause", "restart"]), rng.choice(PEERS[1:3])
    if fault == "loss":
        mesh.loss(0.05)
    elif fault == "pause":
        mesh.pause(peer, rng.uniform(1, 8))
    elif fault == "restart":
        mesh.kill(peer)
        mesh.restart(peer)


@pytest.mark.sweep(2)
@pytest.mark.parametrize("liar", ["peer", "token"])
@pytest.mark.parametrize("case", range(12))
def test_a_liar_is_named_or_powerless_whatever_the_voters_do(case, liar, rng):
    hosts = dict(list(everywhere(slots=1).items())[case % 4 :])
    with running(hosts, rng.randrange(2**32)) as mesh:
        if liar == "peer":
            corrupted(mesh)
        else:
            holders(mesh, declared(tools(), "plain"), is_restricted=rng.random() < 0.5)
        for _ in range(3):
            tool = rng.choice(["plain", "cached", "quoted"]) if liar == "peer" else "plain"
            skill = rng.choice(["verdict", "durable", "nested", "nested_durably"])
            how = rng.choice([{}, {"key": True}, {"calls": 6}]) if skill == "verdict" else {}
            if liar == "peer":  # A restarted peer would lose the token's workers.
                strike(mesh, rng)
            assert choice_by_default(mesh, skill, {"tool": tool, **how}) in (TRUTH, None)
            decision = vote(mesh, skill, close=25, tool=tool, **how)
            named = {"peer-4" if liar == "peer" else "principal:partner", "unknown parties"}
            assert not is_wrong(decision) or named & set(decision.relies_on)
