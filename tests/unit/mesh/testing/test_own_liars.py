"""Liars that users write with the hooks of `Liar`."""

import traceback
from decimal import Decimal

import pytest

from mesh import Agent, Bid, Context
from mesh.testing import Liar, LocalMesh

agent = Agent("clerk")


@agent.skill
def double(n: int) -> int:
    return 2 * n


@agent.skill
async def note(ctx: Context) -> None:
    await ctx.board.put("notes/1", {"n": Decimal("1.5")})
    await ctx.board.increment("count", 1)
    await ctx.board.deposit("trail", 0.5, half_life="30d")
    await ctx.board.put("notes/2", {"n": 1})
    await ctx.board.delete("notes/2")


class Miscounter(Liar):
    def __init__(self):
        self.asked = []

    def vote(self, skill, inputs, answer):
        self.asked.append((skill, inputs, answer))
        return answer + 1 if inputs["n"] else None


def test_one_liar_votes_falsely_or_abstains_at_several_peers():
    liar = Miscounter()
    with LocalMesh(peers=7, agents=agent, seed=1, liars={"peer-2": liar, "peer-5": liar}) as mesh:
        decision = mesh.client.decide("double", {"n": 4})
        assert decision.choice == 8
        assert {each.peer: each.answer for each in decision.dissent} == {"peer-2": 9, "peer-5": 9}
        decision = mesh.client.decide("double", {"n": 0})
        assert (decision.choice, decision.dissent, decision.unanswered) == (0, [], [])
    assert liar.asked == [("double", {"n": 4}, 8)] * 2 + [("double", {"n": 0}, 0)] * 2


def seller(name, kind, usd):
    made = Agent(name)

    @made.skill
    def work() -> str:
        return name

    if kind == "quote":
        made.quote("work")(lambda: Bid(usd=usd, seconds=1))
    elif kind == "standing":
        made.bid(lambda offer: Bid(usd=usd, seconds=1))
    return made


class Haggler(Liar):
    def __init__(self, said):
        self.said, self.asked = said, set()

    def bid(self, skill, bid):
        self.asked.add((skill, bid))
        return self.said


@pytest.mark.parametrize(
    ("kind", "usd", "said", "winner"),
    [
        ("quote", 9, Bid(usd=0.01, seconds=1), "liar"),
        ("quote", 0.01, None, "honest"),
        ("standing", 9, Bid(usd=0.01, seconds=1), "liar"),
        ("neither", 0, Bid(usd=9, seconds=1), "honest"),
    ],
)
def test_a_liars_bid_counts_in_place_of_its_agents(kind, usd, said, winner):
    rival = seller("honest", "quote" if kind == "quote" else "standing", 1)
    agents, liar = {"peer-2": rival, "peer-3": seller("liar", kind, usd)}, Haggler(said)
    with LocalMesh(agents=agents, seed=1, liars={"peer-3": liar}) as mesh:
        assert mesh.client.call("work") == winner
    assert liar.asked == {("work", Bid(usd=usd, seconds=1) if usd else Bid())}


class Inflater(Liar):
    def write(self, key, value):
        return {"key": key, "was": value} if isinstance(value, dict) else 10 * value


def test_all_peers_get_what_a_newcomer_writes_falsely():
    with LocalMesh(agents={}, seed=1) as mesh:
        mesh.join(agent, liar=Inflater())
        mesh.client.call("note")
        board = mesh.client.board
        assert board.get("notes/1") == {"key": "notes/1", "was": {"n": Decimal("1.5")}}
        assert (board.get("count"), board.get("notes/2")) == (10, None)
        assert board.sense("trail") == pytest.approx(5, rel=0.001)


class Censor(Liar):
    def __init__(self, word):
        self.word = word

    def passes_on(self, key):
        return key != self.word


def leave_the_news_to(mesh, liar):
    """Have peer-3 miss a write, and come back when only the liar is there to pass it on."""
    mesh.kill("peer-3")
    mesh.client.board.put("news", 1)
    mesh.run(1)
    for peer in [each for each in mesh.peers if each != liar]:
        mesh.kill(peer)
    mesh.restart("peer-3")
    mesh.run(10)


@pytest.mark.parametrize(("word", "arrived"), [("news", None), ("other", 1)])
def test_a_write_that_it_withholds_waits_for_another_way(word, arrived):
    with LocalMesh(agents=agent, seed=1, liars={"peer-2": Censor(word)}) as mesh:
        leave_the_news_to(mesh, "peer-2")
        assert mesh.client.board.get("news") == arrived
        mesh.restart("peer-1")
        mesh.run_until(lambda: mesh.client.board.get("news") == 1, 30)


def mistaken(*arguments):
    raise KeyError("my mistake")


async def waiting(*arguments):
    return None


@pytest.mark.parametrize("hook", ["vote", "bid", "write", "passes_on"])
def test_a_mistake_in_a_hook_is_the_tests_own_error(hook):
    liars = {"peer-4": type("Mine", (Liar,), {hook: mistaken})()}

    def use():
        with LocalMesh(peers=4, agents=agent, seed=1, liars=liars) as mesh:
            mesh.client.decide("double", {"n": 1})
            mesh.client.options(to="peer-4").call("note")
            leave_the_news_to(mesh, "peer-4")

    with pytest.raises(KeyError, match="my mistake") as caught:
        use()
    assert traceback.extract_tb(caught.value.__traceback__)[-1].name == "mistaken"
    assert f"Mine.{hook} at peer-4" in caught.value.__notes__[0]


@pytest.mark.parametrize(
    ("bid", "why"), [(lambda *_: 3, "must return a Bid"), (waiting, "without `async`")]
)
def test_a_result_that_makes_no_sense_is_refused(bid, why):
    liars = {"peer-3": type("Mine", (Liar,), {"bid": bid})()}
    with pytest.raises(TypeError, match=why), LocalMesh(agents=agent, liars=liars):
        pass


def test_only_a_liar_that_does_nothing_but_vote_must_be_an_elector():
    with pytest.raises(ValueError, match="its Miscounter would never vote"):
        LocalMesh(agents=agent, electors=2, liars={"peer-3": Miscounter()})
    both = type("Both", (Miscounter, Inflater), {})()
    assert LocalMesh(agents=agent, electors=2, liars={"peer-3": both}).peers[-1] == "peer-3"
