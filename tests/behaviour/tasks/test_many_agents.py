"""No agent, skill or reaction is left out, however many there are, and each one is visible."""

from collections import Counter

import pytest

from mesh import Agent, Bid, Context, Refused
from mesh.cli.tasks.why import task_lines
from mesh.core.settings import CoreSettings
from mesh.testing import LocalMesh
from protocols.auction.messages import BIDDERS_PER_LOT_LIMIT
from protocols.gossip.messages import RECORD_SKILLS_LIMIT
from protocols.reactions import reactions
from protocols.signals import AGENTS_LIMIT, SKILLS_LIMIT
from protocols.tasks.dispatch import quoted_tasks
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.placement import invitees, quote_ranking
from protocols.tasks.skills import catalogue


def expert(name, subject=None, cost=1, asked=None, labels=()):
    """Return an agent that answers with its name, and bids for one subject or for all."""
    agent = Agent(name, labels=labels)

    @agent.skill(slots=1)
    async def answer(about: str) -> str:
        return name

    @agent.quote("answer")
    async def bid(about: str) -> Bid | None:
        if asked is not None:
            asked[name] += 1
        return Bid(cost=cost) if subject in (None, about) else None

    return agent


def clerk(count, prefix="s"):
    agent = Agent("clerk")
    for number in range(count):
        agent.skill(name=f"{prefix}{number}")(lambda: "done")
    return agent


def spread(*agents, **options):
    hosts = {f"peer-{at + 1}": agent for at, agent in enumerate(agents)}
    return LocalMesh(peers=len(agents), agents=hosts, seed=1, **options)


@pytest.mark.parametrize("name", ["expert", "usual"])
def test_every_agent_is_invited_and_further_hosts_only_fill_the_lot(monkeypatch, name):
    monkeypatch.setattr(invitees, "FILLED_LIMIT", 3)
    asked, best = Counter(), Counter()
    usual = expert("usual", cost=50, asked=asked)
    with spread(*[usual] * 6, expert(name, asked=best, labels=["gpu"])) as mesh:
        handles = [mesh.client.submit("answer", about="x") for _ in range(10)]
        assert {handle.result() for handle in handles} == {name}
        assert {mesh.client.task(it.id)["producer"] for it in handles} == {"peer-7"}
    assert (best.total(), asked.total()) == (10, 20)


def test_another_host_is_asked_for_an_agent_whose_invited_host_is_silent(monkeypatch):
    monkeypatch.setattr(invitees, "FILLED_LIMIT", 2)
    monkeypatch.setattr(quoted_tasks, "FILLED_LIMIT", 2)
    usual, best = expert("usual", cost=50), expert("best")
    with spread(usual, usual, usual, best, best) as mesh:
        mesh.partition(["peer-5"])
        handles = [mesh.client.submit("answer", about="x") for _ in range(12)]
        assert {handle.result() for handle in handles} == {"best"}


def test_no_bidder_is_forgotten_within_a_lot(monkeypatch):
    monkeypatch.setattr(quote_ranking, "BIDDERS_LIMIT", 1)
    with spread(*[expert(name, cost=cost) for cost, name in enumerate("abc")]) as mesh:
        for name in ("peer-1", "peer-2", "peer-3"):
            assert mesh.connect(name).call("answer", about="x") == "a"


@pytest.mark.slow
def test_a_lot_has_more_hosts_than_a_book_has_lines():
    count = BIDDERS_PER_LOT_LIMIT + 2
    with spread(*[expert(f"e{n}", cost=count - n) for n in range(count)]) as mesh:
        assert mesh.client.call("answer", about="x") == f"e{count - 1}"


@pytest.mark.parametrize("count", [70, pytest.param(AGENTS_LIMIT, marks=pytest.mark.slow)])
def test_all_agents_of_a_peer_bid(count):
    agents = [expert(f"e{n:04}", str(n)) for n in range(count)]
    with spread([], [], agents) as mesh:
        for number in (0, count // 2, count - 1):
            assert mesh.client.call("answer", about=str(number)) == f"e{number:04}"


@pytest.mark.parametrize(
    "count", [RECORD_SKILLS_LIMIT + 1, pytest.param(SKILLS_LIMIT, marks=pytest.mark.slow)]
)
def test_all_skills_of_a_peer_can_be_called_also_after_restarts(count):
    with spread([], [], clerk(count)) as mesh:
        for restarted in ("peer-3", "peer-2"):
            assert {mesh.client.call(f"s{number}") for number in (0, count - 1)} == {"done"}
            mesh.kill(restarted)
            mesh.restart(restarted)
            mesh.run(2)


def test_the_specs_of_hosted_skills_are_never_evicted(monkeypatch):
    monkeypatch.setattr(catalogue, "SPECS_LIMIT", 4)
    with spread([], clerk(6, "a"), clerk(6, "b")) as mesh:
        assert {mesh.client.call(f"{it}{n}") for it in "ab" for n in range(6)} == {"done"}


@pytest.mark.parametrize(
    "count", [RECORD_SKILLS_LIMIT + 1, pytest.param(SKILLS_LIMIT, marks=pytest.mark.slow)]
)
def test_all_reactions_of_a_peer_get_their_entries(monkeypatch, count):
    monkeypatch.setattr(reactions, "STORED_AT_ONCE", count)
    agent, handled = Agent("clerk"), set()
    for number in range(count):

        @agent.on(f"inbox{number}/", name=f"file_{number}")
        async def file(ctx: Context, key: str) -> None:
            handled.add(key)

    keys = {f"inbox{number}/letter" for number in range(count - 10, count)}
    with spread([], [], agent) as mesh:
        for key in sorted(keys):
            mesh.client.board.put(key, 1)
        mesh.run(5)
    assert handled == keys


@pytest.mark.slow
@pytest.mark.parametrize("what", ["skills", "agents"])
def test_a_peer_refuses_what_is_beyond_its_limits(what):
    count = 1 + {"skills": SKILLS_LIMIT, "agents": AGENTS_LIMIT}[what]
    agents = clerk(count) if what == "skills" else [expert(f"e{n}") for n in range(count)]
    with pytest.raises(ValueError, match=f"{count} {what}, and its limit is {count - 1}"):
        LocalMesh(peers=1, agents=agents)


def wait_behind(backlog, **options):
    """Return how long an idle specialist's task takes, and how often the other one has quoted."""
    asked = Counter()
    agents = [expert("db", "db", asked=asked), expert("net", "net")]
    with LocalMesh(peers=1, agents=agents, seed=1, takes=1, **options) as mesh:
        mesh.client.submit_many("answer", [{"about": "db"}] * backlog)
        mesh.run(1)
        began = mesh.now
        assert mesh.client.submit("answer", about="net").result(backlog) == "net"
        return mesh.now - began, asked["db"]


@pytest.mark.parametrize("backlog", [300, pytest.param(1000, marks=pytest.mark.slow)])
def test_an_idle_specialist_does_not_wait_behind_a_backlog_even_on_disk(backlog):
    settings = CoreSettings(tasks=TaskParameters(resident_tasks=64))
    virtual_s, asked = wait_behind(backlog, settings=settings)
    assert virtual_s < 5
    assert asked == backlog + 1


@pytest.mark.parametrize(("limit", "most"), [("WINDOW_MOST", 40), ("QUOTES_LIMIT", 2)])
def test_a_full_window_admits_a_task_for_each_that_starts(monkeypatch, limit, most):
    monkeypatch.setattr(quoted_tasks, limit, most)
    virtual_s, _ = wait_behind(100)
    assert 30 < virtual_s < 70


def test_tasks_far_back_in_a_line_move_to_a_rival_in_turn(monkeypatch):
    monkeypatch.setattr(quoted_tasks, "REVIEWED_LIMIT", 2)
    agents = [expert("cheap", cost=1), expert("dear", cost=20), expert("idle", "other")]
    with LocalMesh(peers=1, agents=agents, seed=1, takes=1) as mesh:
        winners = Counter(mesh.client.map("answer", [{"about": "x"}] * 100))
    assert 30 < winners["dear"] < 50


def test_lots_are_opened_one_by_one_if_a_host_has_very_many_agents(monkeypatch):
    monkeypatch.setattr(quoted_tasks, "ASKED_LIMIT", 2)
    running, most = set(), []
    agents = [Agent("a"), Agent("b")]
    for agent in agents:
        agent.skill(name="answer")(lambda: "done")

        @agent.quote("answer")
        async def bid(ctx: Context) -> Bid:
            running.add(ctx.task)
            await ctx.sleep(0.1)
            most.append(len(running))
            running.discard(ctx.task)
            return Bid(cost=1)

    with LocalMesh(peers=1, agents=agents, seed=1) as mesh:
        assert list(mesh.client.map("answer", [{}] * 5)) == ["done"] * 5
    assert max(most) == 1


@pytest.mark.parametrize("peers", [1, 3])
@pytest.mark.parametrize("quotes", [False, True])
def test_every_attempt_keeps_its_agent_over_a_restart(peers, quotes):
    agent = Agent("moody")

    @agent.skill
    async def answer(ctx: Context) -> int:
        if ctx.attempt == 1:
            raise ConnectionError("not yet")
        return ctx.attempt

    if quotes:
        agent.quote("answer")(lambda: Bid(cost=1))
    with LocalMesh(peers=peers, agents=agent, seed=1) as mesh:
        handle = mesh.client.submit("answer")
        assert handle.result() == 2
        mesh.run(1)
        names = [f"peer-{number + 1}" for number in range(peers)]
        for act in (mesh.kill, mesh.restart):
            for name in names:
                act(name)
        mesh.run(5)
        assert [it["agent"] for it in mesh.client.why(handle.id)["history"]] == ["moody"] * 2


def test_why_compares_agents_before_hosts():
    both = [expert("cheap", cost=1), expert("dear", cost=9)]
    with spread(both, both, both) as mesh:
        (handle := mesh.client.submit("answer", about="x")).result()
        lines = [line.strip() for line in task_lines(mesh.client.why(handle.id))]
    first = next(at for at, line in enumerate(lines) if line.endswith("quote for this task")) + 1
    names = [line.split()[0] for line in lines[first : first + 8]]
    assert names == ["cheap", "dear", "cheap", "the", "cheap", "cheap", "dear", "dear"]
    assert "it beat dear at" in lines[first + 2]
    assert lines[first + 8].endswith(", by cheap")


def test_agents_are_listed_with_their_hosts_and_records():
    writer = Agent("writer")

    @writer.skill
    async def answer(ctx: Context, about: str) -> str:
        await ctx.board.put(f"answers/{about}", 1)
        ctx.spend(usd=0.5)
        return "writer"

    @writer.quote("answer")
    def bid(about: str) -> Bid:
        return Bid(usd=0.25, category=about)

    with spread(clerk(1), writer, writer) as mesh:
        for about, score in (("a", 1), ("b", 0)):
            (handle := mesh.client.submit("answer", about=about)).result()
            mesh.client.feedback(handle.id, score=score)
        mesh.run(3)
        listed, plain = mesh.client.agents()
        assert (plain["agent"], plain["hosts"], plain["success"]) == ("clerk", ["peer-1"], None)
        names = ("agent", "hosts", "wins", "success", "feedback", "quoted_usd", "spent_usd")
        expected = ["writer", ["peer-2", "peer-3"], 2, 1, 0.5, 0.5, 1]
        assert [listed[name] for name in names] == expected
        assert mesh.client.agents("s0") == [plain]

        wrote = mesh.client.author("answers/b")
        assert (wrote["agent"], wrote["task"], wrote["attempt"]) == ("writer", handle.id, 1)
        token = mesh.client.tokens.create("reader", board_read=["answers/"], skills="*").token
        assert mesh.connect(token=token).author("answers/b")["agent"] is None
        with pytest.raises(Refused, match="Forbidden"):
            mesh.connect(token=token).agents()


@pytest.mark.parametrize("resident_tasks", [64, 1000])
def test_a_task_behind_a_full_window_says_so(monkeypatch, resident_tasks):
    monkeypatch.setattr(quoted_tasks, "WINDOW_MOST", 40)
    settings = CoreSettings(tasks=TaskParameters(resident_tasks=resident_tasks))
    agents = [expert("db", "db"), expert("net", "net")]
    with LocalMesh(peers=1, agents=agents, seed=1, takes=100, settings=settings) as mesh:
        backlog = mesh.client.submit_many("answer", [{"about": "db"}] * 200)
        last = mesh.client.submit("answer", about="net")
        mesh.run(2)
        assert "already holds 40 quoted tasks" in mesh.client.why(last.id)["waits_for"]
        assert "the best bid" in mesh.client.why(backlog[20].id)["waits_for"]
