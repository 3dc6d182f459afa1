"""Rate limits across a mesh."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mesh import Agent, Context, TaskFailed
from mesh.local.amounts import rate_of
from mesh.testing import LocalMesh
from protocols.limits.rates import ENTRIES_LIMIT, book, rebook
from protocols.tasks.bounds import Rate
from protocols.tasks.worker import worker
from simulations.world import store_driver

agent = Agent("limited")


@agent.skill(rate="6/10s")
async def fetch(ctx: Context, takes: float = 0) -> None:
    ctx.log("begun")
    await ctx.sleep(takes)


@agent.skill
async def prompt(ctx: Context, tokens: int, takes: float = 0) -> None:
    if tokens:
        await ctx.limit("provider", "1,000 tokens/10s", tokens=tokens)
        ctx.log("begun")
    await ctx.sleep(takes)


@agent.skill(rate="1/s")
async def ping(ctx: Context) -> None:
    ctx.log("begun")


@agent.workflow
async def fetch_below(ctx: Context) -> None:
    await ctx.call(fetch)


@pytest.fixture
def mesh():
    with LocalMesh(peers=3, agents=agent, seed=2) as mesh:
        yield mesh


def busiest(times, window):
    return max(sum(begin <= each < begin + window for each in times) for begin in times)


def begun(mesh):
    return [line.at for line in mesh.logs]


@pytest.mark.parametrize(("skill", "inputs"), [(fetch, {}), (prompt, {"tokens": 160})])
def test_no_window_has_more_than_the_rate_whichever_peers_are_asked(mesh, skill, inputs):
    clients = [mesh.connect(peer) for peer in mesh.peers]
    for handle in [each.submit(skill, **inputs) for each in clients for _ in range(8)]:
        handle.result()
    assert busiest(begun(mesh), 10) == 6
    assert mesh.now < 33
    assert mesh.client.task(handle.id)["limited_ms"] > 10_000


@pytest.mark.parametrize(("skill", "inputs"), [(fetch, {}), (prompt, {"tokens": 160})])
def test_turns_do_not_pile_up_while_slots_are_taken(skill, inputs):
    with LocalMesh(peers=1, agents=agent, seed=2) as mesh:
        each = [{**inputs, "takes": 35 if number == 6 else 0} for number in range(24)]
        list(mesh.client.map(skill, each))
        assert busiest(begun(mesh), 10) == 6


@pytest.mark.parametrize("per", [None, "tenant"])
def test_an_attempt_that_comes_back_unstarted_keeps_its_turn(per, monkeypatch):
    hourly = Agent("hourly")

    @hourly.skill(rate="1/h", per=per)
    async def report(ctx: Context, tenant: str) -> None:
        ctx.log("begun")

    reasons = ["busy"]
    monkeypatch.setattr(worker, "reason_against", lambda *_: reasons.pop() if reasons else "")
    monkeypatch.setattr(store_driver, "STALLS", 0)
    with LocalMesh(peers=1, agents=hourly, seed=1) as mesh:
        first, second = mesh.client.submit_many(report, [{"tenant": "a"}] * 2)
        mesh.run(10)
        assert not reasons
        assert len(begun(mesh)) == 1
        first.result()
        second.cancel()


def test_a_kept_turn_is_not_used_within_a_window_of_the_next_one(monkeypatch):
    reasons = ["busy", "", ""]
    monkeypatch.setattr(worker, "reason_against", lambda *_: reasons.pop() if reasons else "")
    monkeypatch.setattr(store_driver, "STALLS", 0)
    with LocalMesh(peers=2, agents=agent, seed=1) as mesh:
        mesh.delay(0.08)
        list(mesh.connect("peer-1").options(to="peer-2").map(ping, [{}] * 5))
        assert not reasons
        assert busiest(begun(mesh)[1:], 1) == 1


def test_a_workflow_whose_resumption_comes_back_unstarted_needs_no_second_turn(monkeypatch):
    hourly = Agent("hourly")

    @hourly.workflow(rate="1/h")
    async def report(ctx: Context) -> None:
        await ctx.sleep(30)

    reasons = ["busy", ""]
    monkeypatch.setattr(worker, "reason_against", lambda *_: reasons.pop() if reasons else "")
    with LocalMesh(peers=1, agents=hourly, seed=1) as mesh:
        handle = mesh.client.submit(report)
        mesh.run(40)
        assert not reasons
        assert mesh.client.task(handle.id)["state"] == "done"


@pytest.mark.parametrize("home", ["peer-1", "peer-2"])
def test_a_backlog_keeps_nobody_else_waiting(mesh, home):
    backlog = [mesh.client.submit(fetch) for _ in range(60)]
    mesh.connect(home).options(principal="other").call(fetch)
    assert mesh.now < 12
    assert mesh.client.task(backlog[-1].id)["waits_for"] == "the rate limit of fetch"


def test_a_higher_priority_gets_fifteen_of_sixteen_turns():
    with LocalMesh(peers=1, agents=agent, seed=2) as mesh:
        low = [mesh.client.submit(fetch) for _ in range(40)]
        mesh.run(1)
        high = [mesh.client.options(priority=10).submit(fetch) for _ in range(20)]
        high[-1].result()
        started = [each for each in low if mesh.client.task(each.id)["attempts"]]
        # Six had started and one had booked its turn. The last window may start some more.
        assert 6 + 1 + 1 <= len(started) <= 6 + 1 + 1 + 5


def test_a_child_does_not_wait_behind_the_backlog_of_its_own_submitter():
    with LocalMesh(peers=1, agents=agent, seed=2) as mesh:
        for _ in range(60):
            mesh.client.submit(fetch)
        mesh.client.call(fetch_below)
        assert mesh.now < 25


def test_waiting_holds_no_slot(mesh):
    there = mesh.client.options(to="peer-2")
    there.call(prompt, tokens=1000)
    waiting = there.submit(prompt, tokens=1000)
    there.call(prompt, tokens=0)
    assert mesh.now < 2
    assert mesh.client.task(waiting.id)["waits_for"] == "the rate limit 'provider'"


def test_cancelled_tasks_use_no_turns_and_an_idle_limit_leaves_no_key(mesh):
    for handle in [mesh.client.submit(fetch) for _ in range(40)]:
        handle.cancel()
    list(mesh.client.map(fetch, [{}] * 6))
    assert mesh.now < 13
    key = "mesh/rates/skill/fetch/requests/10000"
    assert mesh.client.board.strong.get(key)
    mesh.run(30)
    assert mesh.client.board.strong.get(key) is None


def test_exclusive_tasks_keep_to_the_rate_too(mesh):
    list(mesh.client.options(exclusive="one").map(fetch, [{"takes": 0.5}] * 14))
    assert busiest(begun(mesh), 10) == 6


def test_without_a_majority_of_replicas_tasks_wait_and_say_why(mesh):
    mesh.kill("peer-2")
    mesh.kill("peer-3")
    mesh.run(10)
    handle = mesh.client.submit(fetch)
    mesh.run(3)
    assert "and for a leader of partition" in mesh.client.task(handle.id)["waits_for"]
    mesh.restart("peer-2")
    handle.result()


def test_what_never_fits_is_refused(mesh):
    with pytest.raises(TaskFailed, match="1001 tokens can never be granted"):
        mesh.client.call(prompt, tokens=1001)


@given(st.integers(5, 500), st.lists(st.tuples(st.integers(0, 30), st.integers(0, 5)), min_size=80))
def test_bookings_keep_their_order_and_the_rate_though_times_are_merged(most, wanted):
    entries, turns, now = [], [], 0
    for pause, amount in wanted:
        now += pause
        turns.append((book(entries, Rate(most, "tokens", 1000), amount, now), amount))
        assert turns[-1][0] >= max(now, *[at for at, _ in turns])
        assert sum(amount for at, amount in turns if at > turns[-1][0] - 1000) <= most
        assert len(entries) <= ENTRIES_LIMIT


@pytest.mark.parametrize("most", [1, 5, 20, 150])
def test_turns_that_are_booked_again_keep_the_rate(most):
    rng, rate, kept_places = random.Random(most), Rate(most, "requests", 1000), 0
    for _ in range(20):
        entries, turns, now = [], [], 0
        for _ in range(3 * most + 20):
            now += rng.randrange(1000 // most)
            recent = [at for at in turns if now - 1000 < at <= now]
            if recent and rng.random() < 0.3:
                turns.remove(unused := rng.choice(recent))
                turns.append(rebook(entries, rate, 1, unused, now))
                kept_places += turns[-1] < max(turns)
            else:
                turns.append(book(entries, rate, 1, now))
        assert busiest(turns, 1000) <= most
    assert bool(kept_places) == (most > 1)


def test_a_turn_that_was_used_late_and_came_back_stays_a_window_from_the_next():
    rate, entries = Rate(1, "requests", 60_000), []
    first, second = book(entries, rate, 1, 0), book(entries, rate, 1, 0)
    entries[0] = (first + 200, 1)
    assert rebook(entries, rate, 1, first + 200, 59_000) >= second + 60_000


@pytest.mark.parametrize("count", [20, 26])
@pytest.mark.parametrize("options", [{"to": "peer-2"}, {"strategy": "least_loaded"}, {}])
def test_tasks_that_wait_for_slots_or_are_moved_lose_nothing_of_the_rate(options, count):
    hourly = Agent("hourly")

    @hourly.skill(rate="20/h", slots=1)
    async def report(ctx: Context) -> None:
        ctx.log("begun")

    with LocalMesh(peers=3, agents=hourly, seed=1, takes=0.3) as mesh:
        handles = mesh.client.options(key="k", **options).submit_many(report, [{}] * count)
        mesh.run(20)
        assert len(begun(mesh)) == 20
        for handle in handles:
            handle.cancel()


def test_rates_as_people_write_them():
    assert rate_of("60/min") == rate_of("60 Requests per minute") == (60, "requests", 60_000)
    assert rate_of("90_000 tokens / 2 hours") == (90_000, "tokens", 7_200_000)
    for text in ("60", 60, "0/min", "1.5/s", "1,5/s", "5/0s", "5/ms", "5 apples/min"):
        with pytest.raises(ValueError, match="is not a valid rate"):
            rate_of(text)


def test_a_task_that_finds_no_slot_keeps_nobody_else_from_a_turn(mesh):
    stuck = [mesh.client.options(exclusive="one").submit(fetch, takes=30) for _ in range(4)]
    mesh.run(2)
    mesh.client.call(fetch)
    assert mesh.now < 5
    for handle in stuck:
        handle.result()


@pytest.mark.parametrize(("delay", "options"), [(0.1, {"exclusive": "one"}), (0.6, {})])
def test_turns_are_used_though_peers_are_far_apart(delay, options):
    with LocalMesh(peers=3, agents=agent, seed=2) as mesh:
        mesh.delay(delay)
        list(mesh.client.options(deadline=120, **options).map(fetch, [{}] * 8))
        assert busiest(begun(mesh), 10) <= 6


def test_a_turn_that_is_used_late_counts_from_then(mesh):
    mesh.delay(0.02)
    mesh.client.options(exclusive="one").call(ping)  # it waits for its key after its turn
    mesh.client.options(to="peer-1").call(ping)
    assert busiest(begun(mesh), 1) == 1
