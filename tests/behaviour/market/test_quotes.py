"""Agents bid for the task in front of them, and the best bid wins."""

import asyncio
from collections import Counter
from typing import Annotated

import pytest

from mesh import Agent, Bid, Context, Sensitive, TaskFailed
from mesh.core.settings import CoreSettings
from mesh.testing import LocalMesh
from protocols.machine import SECOND_NS
from protocols.tasks.dispatch import quoted_tasks
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.placement import invitees
from protocols.tasks.worker import quoting


def doctor(name, price, *, asked=None, fails=False, seconds=0.0, labels=(), **options):
    """Return an agent that answers with its name. `price` makes its bid from the topic."""
    agent = Agent(name, labels=labels)

    @agent.skill(**options)
    async def diagnose(ctx: Context, topic: str = "db", text: str = "") -> str:
        if fails:
            raise ConnectionError("it does not know")
        return name

    if price is not None:

        @agent.quote("diagnose")
        async def quote(ctx: Context, topic):
            if asked is not None:
                asked[name, ctx.task] += 1
            await ctx.sleep(seconds)
            return price(topic)

    return agent


def only(wanted, cost=0.1, **bid):
    return lambda topic: Bid(cost=cost, **bid) if topic == wanted else None


def always(cost, **bid):
    return lambda topic: Bid(cost=cost, **bid)


def mesh_of(*agents, **options):
    """The first peer hosts nothing, and each further one the next of these agents."""
    hosts = {f"peer-{at + 2}": agent for at, agent in enumerate(agents)}
    return LocalMesh(peers=max(3, len(agents) + 1), agents=hosts, seed=1, **options)


def outcomes(mesh, handle):
    bids = mesh.client.why(handle.id)["history"][-1]["award"]["bids"]
    return {bid["agent"]: bid["outcome"] for bid in bids}


@pytest.mark.parametrize("is_one_peer", [False, True])
def test_each_task_goes_to_its_best_bid(is_one_peer):
    agents = [doctor("db", only("db")), doctor("net", only("net")), doctor("any", always(5))]
    with mesh_of(*([agents] if is_one_peer else agents)) as mesh:
        topics = ["db", "net", "other"]
        assert [mesh.client.call("diagnose", topic=it) for it in topics] == ["db", "net", "any"]
        assert mesh.now < 1, "a lot closes as soon as all have answered"
        handle = mesh.client.submit("diagnose")
        assert handle.result() == "db", "the quote has got the skill's default"
        assert outcomes(mesh, handle) == {"db": "won", "any": "lost", "net": "abstained"}


def test_an_agent_without_a_quote_handler_bids_its_standing_price():
    plain, costs = doctor("plain", None), []
    plain.bid(lambda offer: Bid(cost=costs[0]))
    with mesh_of([doctor("db", only("db")), plain]) as mesh:
        assert {mesh.client.call("diagnose", topic="net") for _ in range(4)} == {"plain"}
        limited = mesh.client.options(max_cost=1).submit("diagnose", topic="net")
        mesh.run(1)
        assert "no price" in mesh.client.why(limited.id)["waits_for"]
        costs.append(0.5)
        assert (limited.result(), mesh.client.call("diagnose")) == ("plain", "db")


def test_a_task_that_nobody_wants_is_a_dead_letter_and_a_redrive_asks_again():
    prices = {}
    agents = doctor("db", prices.get), doctor("dear", always(5))
    with mesh_of(agents, doctor("unsure", always(0, confidence=0.5))) as mesh:
        handle = mesh.client.options(max_cost=1, min_confidence=0.8).submit("diagnose")
        with pytest.raises(TaskFailed) as failed:
            handle.result()
        assert (failed.value.kind, failed.value.state) == ("NoBidder", "dead")
        assert mesh.client.task(handle.id)["reason"] == "no-bidder"
        for answer in ("db at peer-2: abstained", "over max_cost", "under min_confidence"):
            assert answer in failed.value.message
        prices["db"] = Bid(cost=1, confidence=0.8)
        mesh.client.redrive(handle.id)
        assert mesh.connect().handle(handle.id).result() == "db"


def test_a_caller_with_a_token_is_told_why_nobody_has_bid():
    with LocalMesh(peers=1, agents=doctor("db", only("db"))) as mesh:
        customer = mesh.connect(token=mesh.client.tokens.create("ada", skills="*").token)
        with pytest.raises(TaskFailed, match=r"NoBidder.*db at peer-1: abstained"):
            customer.call("diagnose", topic="net")


@pytest.mark.parametrize("kind", ["NoBidder", "QueueTimeout", "TooManyHops"])
def test_the_name_of_a_handlers_own_error_is_not_taken_for_the_reason_of_a_dead_letter(kind):
    agent = Agent("shop")

    @agent.skill(retries=1)
    async def sell() -> None:
        raise type(kind, (Exception,), {})

    with LocalMesh(peers=1, agents=agent, seed=1) as mesh:
        handle = mesh.client.submit(sell)
        with pytest.raises(TaskFailed, match=kind):
            handle.result()
        assert mesh.client.task(handle.id)["reason"] == "retries"


def test_a_task_waits_for_a_host_that_is_away_and_holds_up_no_other():
    asked = Counter()
    with mesh_of(doctor("db", only("db")), doctor("net", only("net"), asked=asked)) as mesh:
        mesh.kill("peer-2")
        mesh.run(5)
        handles = [mesh.client.submit("diagnose") for _ in range(3 * quoted_tasks.WINDOW)]
        assert mesh.client.call("diagnose", topic="net") == "net"
        mesh.run(2)
        assert "peer-2: away" in mesh.client.why(handles[0].id)["waits_for"]
        handles.pop().cancel()
        mesh.restart("peer-2")
        assert {handle.result() for handle in handles} == {"db"}
        assert set(asked.values()) == {1}, "an abstention is kept"


def test_a_failed_attempt_goes_to_the_next_best_agent_with_the_quotes_that_were_kept():
    asked = Counter()
    bad = doctor("bad", always(0), fails=True)
    good = doctor("good", always(1), asked=asked)
    with mesh_of([bad, good], [bad, doctor("dear", always(9))]) as mesh:
        handle = mesh.client.options(retries=1).submit("diagnose")
        assert handle.result() == "good"
        assert outcomes(mesh, handle)["bad"] == "failed at this task before"
        assert list(asked.values()) == [1]


@pytest.mark.parametrize(
    ("price", "seconds", "shown"),
    [
        (lambda topic: 1 / 0, 0, "ZeroDivisionError"),
        (lambda topic: "cheap", 0, "a Bid or None, not str"),
        (lambda topic: Bid(cost=float("nan")), 0, "finite"),
        (always(0), 99, "did not answer in 2 s"),
    ],
)
def test_a_bad_quote_is_no_answer_and_is_shown(price, seconds, shown):
    with mesh_of([doctor("bad", price, seconds=seconds), doctor("good", always(1))]) as mesh:
        handles = [mesh.client.submit("diagnose") for _ in range(10)]
        assert {handle.result() for handle in handles} == {"good"}
        assert mesh.now < 4, "the lots run side by side"
        assert shown in outcomes(mesh, handles[0])["bad"]


def test_a_quote_that_failed_is_asked_again_but_not_for_ever():
    answers = [Bid(), "nonsense"]
    with mesh_of(doctor("flaky", lambda topic: answers.pop())) as mesh:
        assert mesh.client.call("diagnose") == "flaky"
        with pytest.raises(TaskFailed, match=r"NoBidder.*IndexError"):
            mesh.client.call("diagnose")


@pytest.mark.parametrize("rival", [None, lambda topic: None, lambda topic: 1 / 0])
def test_a_task_whose_quotes_keep_timing_out_ends_and_names_the_handler(rival):
    asked = Counter()
    agents = [doctor("slow", always(0), seconds=99, asked=asked)]
    with mesh_of(*agents, *[doctor("other", rival)] * bool(rival)) as mesh:
        handle = mesh.client.submit("diagnose")
        told = r"NoBidder.*did not answer in 2 s.*quote handler of slow for diagnose.*`timeout`"
        with pytest.raises(TaskFailed, match=told):
            handle.result(timeout=120)
        assert asked["slow", handle.id] == quoted_tasks.FAILURES_LIMIT


def test_a_quote_that_is_in_time_at_the_last_try_wins():
    agent, pauses = doctor("slow", None), [0] + [99] * (quoted_tasks.FAILURES_LIMIT - 1)

    @agent.quote("diagnose")
    async def quote(ctx: Context):
        await ctx.sleep(pauses.pop())
        return Bid()

    with mesh_of(agent) as mesh:
        assert (mesh.client.call("diagnose"), pauses) == ("slow", [])


def test_a_busy_specialist_wins_until_its_wait_outweighs_its_price():
    agents = doctor("db", always(0, seconds=1)), doctor("any", always(3.5, seconds=1), slots=20)
    with LocalMesh(peers=1, agents=agents, seed=1, takes=1) as mesh:
        handles = [mesh.client.submit("diagnose") for _ in range(10)]
        assert Counter(handle.result() for handle in handles) == {"db": 4, "any": 6}


def test_tasks_leave_the_line_of_an_agent_that_takes_much_longer_than_it_said():
    agents = doctor("db", always(0, seconds=0.1)), doctor("any", always(3, seconds=0.1))
    with LocalMesh(peers=1, agents=agents, seed=1, takes=20) as mesh:
        handles = [mesh.client.submit("diagnose") for _ in range(2)]
        mesh.run(1)
        assert "a slot of db" in mesh.client.why(handles[1].id)["waits_for"]
        assert [handle.result() for handle in handles] == ["db", "any"]


def test_only_the_head_of_a_queue_is_quoted_and_an_urgent_task_passes_it():
    asked = Counter()
    agent = doctor("db", always(0), asked=asked)
    with LocalMesh(peers=1, agents=agent, seed=1, takes=0.5) as mesh:
        for _ in range(60):
            mesh.client.submit("diagnose")
        assert len(asked) < quoted_tasks.WINDOW + 5
        began = mesh.now
        mesh.client.options(priority=9).call("diagnose")
        assert mesh.now - began < 1.1
    assert list(asked.values()) == [1] * 61


def test_only_hosts_that_may_run_a_task_are_asked():
    asked = Counter()
    eu = doctor("eu", always(5), labels="eu")
    with mesh_of(doctor("us", always(0), asked=asked), eu) as mesh:
        assert mesh.client.options(requires="eu").call("diagnose") == "eu"
        assert mesh.client.options(to="peer-3").call("diagnose") == "eu"
        assert not asked
        assert mesh.client.options(to="peer-2").call("diagnose") == "us"


@pytest.mark.parametrize(
    "options", [{"to": "peer-2"}, {"strategy": "least_loaded"}, {"strategy": "board"}]
)
def test_no_strategy_gives_a_task_to_an_agent_that_abstains(options):
    with mesh_of([doctor("db", only("db")), doctor("net", only("net"))]) as mesh:
        client, topics = mesh.client.options(**options), ["db", "net", "net"]
        assert [client.call("diagnose", topic=it) for it in topics] == topics
        with pytest.raises(TaskFailed, match="NoBidder"):
            client.call("diagnose", topic="other")


def test_a_task_for_a_named_peer_ends_if_that_peer_goes_during_its_lot():
    with mesh_of(doctor("slow", always(0), seconds=1), doctor("other", always(0))) as mesh:
        handle = mesh.client.options(to="peer-2").submit("diagnose")
        mesh.kill("peer-2")
        with pytest.raises(TaskFailed, match="PeerGone"):
            handle.result()


@pytest.mark.parametrize(("limits", "most"), [({}, 10), ({"min_confidence": 0.9}, 2)])
def test_a_free_agent_that_always_fails_loses_its_work_and_is_tried_again_later(limits, most):
    agents = doctor("free", always(0), fails=True), doctor("good", always(1))
    with LocalMesh(peers=1, agents=agents, seed=1) as mesh:

        def attempts():
            handle = mesh.client.options(retries=1, **limits).submit("diagnose")
            assert handle.result() == "good"
            return len(mesh.client.why(handle.id)["history"])

        assert [attempts() for _ in range(30)].count(2) <= most
        mesh.run(900)
        assert attempts() == 2


def test_a_specialist_fills_its_slots_from_behind_the_line_of_another():
    agents = doctor("db", only("db")), doctor("net", only("net"), slots=4)
    with LocalMesh(peers=1, agents=agents, seed=1, takes=5) as mesh:
        topics = ["net"] + ["db"] * 50 + ["net"] * 3
        handles = [mesh.client.submit("diagnose", topic=it) for it in topics]
        assert handles[-1].result(7) == "net"
        for handle in handles:
            handle.cancel()


def test_a_small_caller_does_not_wait_for_a_grown_window_to_shrink():
    agents = doctor("db", only("db")), doctor("net", only("net"))
    with LocalMesh(peers=1, agents=agents, seed=1, takes=1) as mesh:
        large = mesh.client.options(principal="large")
        handles = [large.submit("diagnose", topic=it) for it in ["db"] * 60]
        handles += large.submit_many("diagnose", [{"topic": "net"}] * 20)
        mesh.run(1.5)
        assert mesh.client.options(principal="small").submit("diagnose").result(4) == "db"
        for handle in handles:
            handle.cancel()


def test_a_task_that_nobody_wants_ends_as_soon_as_a_restarted_host_has_had_its_time():
    with mesh_of(doctor("db", only("db"))) as mesh:
        mesh.kill("peer-2")
        mesh.restart("peer-2")
        mesh.run(13)
        with pytest.raises(TaskFailed, match="NoBidder"):
            mesh.client.submit("diagnose", topic="net").result(20)


def test_the_other_hosts_are_invited_if_the_first_ones_do_not_bid(monkeypatch):
    monkeypatch.setattr(invitees, "FILLED_LIMIT", 1)
    with mesh_of(*[doctor("same", only(name)) for name in "abc"]) as mesh:
        assert [mesh.client.call("diagnose", topic=name) for name in "abcabc"] == ["same"] * 6


@pytest.mark.parametrize("options", [{"rate": "2/s"}, {"concurrency": 1, "per": "topic"}, {}])
def test_a_slow_lot_does_not_keep_a_limited_task_from_starting(options):
    slow = doctor("slow", always(0), seconds=99, **options)
    with mesh_of(slow, doctor("good", always(1), **options), patience=60) as mesh:
        client = mesh.client if options else mesh.client.options(exclusive="one")
        handles = [client.submit("diagnose") for _ in range(4)]
        assert {handle.result() for handle in handles} == {"good"}


def test_a_rate_limit_lets_slow_lots_run_side_by_side():
    agent = doctor("db", always(0), seconds=1.5, rate="2/s")
    with LocalMesh(peers=1, agents=agent, seed=1) as mesh:
        assert set(mesh.client.map("diagnose", [{}] * 12)) == {"db"}
        assert 6.5 <= mesh.now < 10


def test_a_task_without_a_bid_holds_up_no_other_at_a_rate_limit():
    with mesh_of(*[doctor(it, only(it), rate="2/s") for it in ("db", "net")]) as mesh:
        mesh.kill("peer-2")
        mesh.run(5)
        handle = mesh.client.submit("diagnose")
        assert mesh.client.submit("diagnose", topic="net").result(3) == "net"
        mesh.restart("peer-2")
        assert handle.result() == "db"


def test_tasks_keep_their_order_when_they_move_between_the_hosts_of_an_agent():
    agent, started = Agent("db"), []

    @agent.skill(slots=1)
    def note(number: int) -> None:
        started.append(number)

    agent.quote(note)(lambda: Bid())
    with LocalMesh(peers=3, agents=agent, seed=1, takes=0.5) as mesh:
        for handle in [mesh.client.submit("note", number=number) for number in range(50)]:
            handle.result()
    assert max(abs(at - number) for at, number in enumerate(started)) <= 5, started


def test_a_paused_skill_is_not_quoted_and_a_new_priority_reorders_a_line():
    asked = Counter()
    agent = doctor("db", always(0), asked=asked)
    with LocalMesh(peers=1, agents=agent, seed=1, takes=0.5) as mesh:
        handles = [mesh.client.submit("diagnose") for _ in range(45)]
        mesh.client.set_priority(handles[20].id, 5)
        handles[20].result(1.2)
        mesh.client.pause(skill="diagnose")
        before = len(asked)
        mesh.run(3)
        assert len(asked) == before < 45
        mesh.client.resume(skill="diagnose")
        assert {handle.result() for handle in handles} == {"db"}


def test_a_queue_that_is_paged_out_survives_a_failover_and_each_task_is_quoted_once():
    asked = Counter()
    agents = [doctor(name, only(name), asked=asked) for name in ("db", "net")]
    settings = CoreSettings(tasks=TaskParameters(resident_tasks=4))
    with mesh_of(agents, settings=settings, takes=0.2) as mesh:
        topics = ["db", "net"] * 25
        handles = [
            mesh.client.options(key=str(at)).submit("diagnose", topic=topic)
            for at, topic in enumerate(topics)
        ]
        mesh.kill("peer-3")
        assert [handle.result() for handle in handles] == topics
        assert list(asked.values()) == [1] * 100


def spender(name, cost, **how):
    agent = doctor(name, None, **how)

    @agent.quote("diagnose")
    def quote(ctx: Context):
        with ctx.reserve(tokens=100):
            ctx.spend(tokens=30)
        return cost and Bid(cost=cost)

    return agent


def test_every_quote_is_charged_to_the_task_once_and_needs_room_in_its_budget():
    with mesh_of([spender("bad", 1, fails=True), spender("good", 2)], spender("no", None)) as mesh:
        handle = mesh.client.options(budget={"tokens": 1000}).submit("diagnose")
        assert handle.result() == "good"
        assert mesh.client.why(handle.id)["spent"]["tokens"] == 90
        with pytest.raises(TaskFailed, match="100 tokens wanted"):
            mesh.client.options(budget={"tokens": 99}).call("diagnose")


@pytest.mark.parametrize("victim", ["", "peer-2", "peer-3"])
def test_quotes_that_reserve_never_exceed_a_budget_that_their_tasks_share(victim):
    agent, paid = doctor("db", None), []

    @agent.quote("diagnose")
    async def quote(ctx: Context):
        async with ctx.reserve(tokens=100):
            paid.append(100)
            await ctx.sleep(0.5)
            ctx.spend(tokens=100)
        return Bid()

    with mesh_of(agent, agent) as mesh:
        client = mesh.client.options(principal="ann", budget={"tokens": 750})
        handles = [client.options(key=str(at)).submit("diagnose") for at in range(12)]
        if victim:
            mesh.run_until(lambda: len(paid) > 4)
            mesh.kill(victim)
            mesh.restart(victim)
        mesh.run(15)
        assert 500 <= sum(paid) <= 750
        assert mesh.client.budget("ann")["spent"]["tokens"] >= sum(paid)
        for handle in handles:
            handle.cancel()


def test_quotes_for_children_and_turns_are_charged_to_their_run_and_its_principal():
    boss = Agent("boss")

    @boss.actor("desk", key="name").handler
    async def visit(ctx: Context, name: str) -> str:
        return await ctx.options(max_cost=1).call("diagnose")

    boss.quote(visit)(lambda name: Bid())

    @boss.workflow
    async def ask(ctx: Context) -> list[str]:
        return await ctx.gather(*[ctx.call("visit", name="a") for _ in range(3)])

    with mesh_of(boss, spender("good", 1)) as mesh:
        client = mesh.client.options(principal="ann", budget={"tokens": 180})
        handle = client.submit("ask")
        assert handle.result() == ["good"] * 3
        assert mesh.client.why(handle.id)["spent"]["tokens"] == 90
        mesh.run(1)
        with pytest.raises(TaskFailed, match="100 tokens wanted"):
            client.call("diagnose")


def test_a_quote_that_waits_for_the_outside_world_is_recorded_and_replayed(tmp_path):
    agent, costs = doctor("db", None), [3]

    @agent.quote("diagnose")
    async def quote(topic):
        return Bid(cost=await asyncio.to_thread(costs.pop))

    for mode in ("record", "replay"):
        with LocalMesh(peers=1, agents=agent, seed=1, **{mode: tmp_path / "calls.json"}) as mesh:
            assert mesh.client.call("diagnose") == "db"


def writer(name, cost, undone=None):
    """Return an agent whose steps no other agent can replay."""
    agent = Agent(name)
    agent.skill(name=f"draft-{name}")(lambda: name)

    def retract():
        undone.append(name)

    @agent.workflow
    async def write(ctx: Context) -> str:
        await ctx.call(f"draft-{name}")
        ctx.compensate(retract)
        await ctx.sleep(90)
        return name

    if cost:
        agent.quote(write)(lambda: Bid(cost=cost))
    else:
        agent.bid(lambda offer: Bid(cost=5))
    return agent


@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize("rival", [2, None])
def test_a_run_and_its_undo_steps_wait_for_the_agent_that_began_it(rival, is_cancelled):
    undone = []
    with mesh_of(writer("cheap", 1, undone), writer("dear", rival, undone)) as mesh:
        handle = mesh.client.submit("write")
        mesh.run(88)
        mesh.kill("peer-2")
        if is_cancelled:
            handle.cancel()
        mesh.run(6)
        story = mesh.client.why(handle.id)
        assert "the agent cheap" in str(story["waits_for"]), story["error"]
        mesh.restart("peer-2")
        if is_cancelled:
            mesh.run_until(lambda: undone == ["cheap"])
        else:
            assert handle.result() == "cheap"


@pytest.mark.parametrize("cost", [2, None])
def test_a_suspended_workflow_goes_on_at_the_agent_that_began_it(cost):
    with mesh_of(writer("cheap", 1), writer("dear", cost)) as mesh:
        mesh.kill("peer-2")
        handle = mesh.client.submit("write")
        mesh.run(10)
        mesh.restart("peer-2")
        mesh.run(78)
        mesh.kill("peer-3")
        mesh.run(6)
        mesh.restart("peer-3")
        assert handle.result() == "dear"


def test_a_quote_reads_the_board_but_starts_no_work_and_shows_no_sensitive_input():
    agent = Agent("bank")

    @agent.skill
    def pay(card: Annotated[str, Sensitive], how: str) -> None: ...

    @agent.quote(pay)
    async def quote(ctx: Context, card, how):
        if how == "call":
            await ctx.call("pay", card="", how="")
        if how == "raise":
            raise ValueError(f"bad card {card}")
        return Bid(cost=await ctx.board.get("price"))

    with LocalMesh(peers=1, agents=agent, seed=1) as mesh:
        mesh.client.board.put("price", 7)
        for how, shown in (("call", "cannot call pay"), ("raise", "bad card"), ("", "cost 7")):
            with pytest.raises(TaskFailed, match=shown) as failed:
                mesh.client.options(max_cost=1).call("pay", card="4111-1111-1111", how=how)
            assert "4111" not in str(failed.value)


def test_a_quote_handler_that_cannot_work_is_refused_where_it_is_declared():
    agent = doctor("db", None)
    before = agent.skills["diagnose", "1"].declaration()
    with pytest.raises(ValueError, match="no skill diagnose@2"):
        agent.quote("diagnose@2")
    with pytest.raises(TypeError, match="name the skill"):
        agent.quote(lambda topic: None)
    with pytest.raises(ValueError, match="at most 60 s"):
        agent.quote("diagnose", timeout=61)
    with pytest.raises(TypeError, match="no input 'topik'; its inputs are topic, text"):
        agent.quote("diagnose")(lambda topik: None)
    agent.quote("diagnose")(lambda **inputs: None)
    with pytest.raises(ValueError, match="already"):
        agent.quote("diagnose")(lambda: None)
    assert agent.skills["diagnose", "1"].declaration().input_schema == before.input_schema


@pytest.mark.parametrize(("tokens", "times"), [(0, 2), (30, 1)])
def test_after_the_retention_a_bidder_keeps_only_the_quotes_that_cost_something(
    monkeypatch, tokens, times
):
    monkeypatch.setattr(quoting, "KEPT_LEAST_NS", SECOND_NS)
    agent, asked = Agent("db"), Counter()

    @agent.skill
    async def diagnose(ctx: Context, is_slow: bool) -> None:
        if is_slow and ctx.attempt == 1:
            await ctx.sleep(10)
            raise ConnectionError("it has to be quoted for again")

    @agent.quote("diagnose")
    def quote(ctx: Context):
        asked[ctx.task] += 1
        if tokens:
            ctx.spend(tokens=tokens)
        return Bid()

    settings = CoreSettings(tasks=TaskParameters(runs_age_ns=SECOND_NS))
    with mesh_of(agent, settings=settings) as mesh:
        slow = mesh.client.submit(diagnose, is_slow=True)
        mesh.run(5)
        mesh.client.call(diagnose, is_slow=False)
        slow.result()
    assert asked[slow.id] == times
