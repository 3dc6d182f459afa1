"""What the electors settle in a simulated mesh: ballots, strong keys, leases, exclusive tasks."""

import itertools

import pytest

from mesh.agent import Agent, Context, Result
from mesh.client import Refused
from mesh.local.requests.strong_requests import renewal_asked
from mesh.testing import LocalMesh
from tests.support.local_mesh.agents import diary

gate = Agent("gate")


@gate.skill(timeout=30)
async def may_ship(ctx: Context, change: str) -> Result[str]:
    diary.append("asked")
    await ctx.sleep(2)
    return Result("ship" if "tests" in change else "hold", confidence=0.8)


@gate.skill(timeout=300, retries=0)
async def releases(ctx: Context, change: str) -> str:
    decision = await ctx.decide(may_ship, {"change": change}, options=("ship", "hold"))
    assert decision.is_certified
    if decision.outcome == "ship":
        await ctx.board.strong.compare_and_set("released", None, change)
    return str(decision.outcome)


@gate.skill(slots=2, retries=5)
async def bills(ctx: Context, customer: str) -> int:
    diary.append(f"begins {customer}")
    await ctx.sleep(1)
    diary.append(f"ends {customer}")
    return ctx.fencing_token


def local_mesh(peers: int = 4, seed: int = 5) -> LocalMesh:
    return LocalMesh(peers=peers, agents=gate, seed=seed)


def test_electors_decide_for_clients_and_for_handlers() -> None:
    with local_mesh() as mesh:
        decision = mesh.client.decide(may_ship, {"change": "with tests"})
        assert (decision.outcome, decision.status, decision.tolerates) == ("ship", "certified", 1)
        assert {vote.peer for vote in decision.votes} == set(mesh.peers)
        assert mesh.now < 5
        diary.clear()
        assert mesh.client.call(releases, change="none") == "hold"
        assert diary == ["asked"] * 4
        assert mesh.client.board.strong.get("released") is None
        assert mesh.client.call(releases, change="tests") == "ship"
        assert mesh.connect("peer-3").board.strong.get("released") == "tests"


def test_a_ballot_is_decided_without_the_dead_and_not_without_a_quorum() -> None:
    with local_mesh() as mesh:
        mesh.kill("peer-4")
        decision = mesh.client.decide("may_ship", {"change": "tests"}, close=10)
        assert (decision.outcome, decision.missing) == ("ship", ["peer-4"])
        mesh.partition(["peer-1", "peer-2"], ["peer-3"])
        mesh.run(60)
        with pytest.raises(Refused, match="NoQuorum"):
            mesh.client.decide("may_ship", {"change": "tests"}, close=10)


def test_a_ballot_survives_the_death_of_a_voter_that_comes_back() -> None:
    with local_mesh() as mesh:
        handle = mesh.client.submit(releases, change="tests")
        mesh.run_until(lambda: len(diary) == 4)
        mesh.kill("peer-4")
        mesh.restart("peer-4")
        assert handle.result() == "ship"


def test_leases_and_swaps_are_settled_for_all_and_leases_end_in_virtual_time() -> None:
    with local_mesh() as mesh:
        one, other = mesh.client.board.strong, mesh.connect("peer-2").board.strong
        assert one.compare_and_set("leader", None, "anna")
        assert not other.compare_and_set("leader", None, "bob")
        grant = one.lease("printer", ttl=30)
        assert grant is not None
        assert other.lease("printer", ttl=30) is None
        mesh.run(35)
        newer = other.lease("printer", ttl=30)
        assert newer is not None
        assert newer.token > grant.token


def test_a_side_without_a_quorum_changes_nothing() -> None:
    with local_mesh() as mesh:
        mesh.partition(["peer-1"], ["peer-2", "peer-3", "peer-4"])
        mesh.run(30)
        with pytest.raises(Refused, match="NoQuorum"):
            mesh.client.board.strong.compare_and_set("leader", None, "anna")
        assert mesh.connect("peer-2").board.strong.compare_and_set("leader", None, "bob")
        mesh.heal()
        mesh.run(10)
        assert mesh.client.board.strong.get("leader") == "bob"


def test_tasks_of_one_key_run_one_at_a_time_though_a_peer_dies() -> None:
    with local_mesh() as mesh:
        book = mesh.client.options(exclusive="book")
        handles = [book.submit(bills, customer=f"c{number}") for number in range(5)]
        mesh.run_until(lambda: bool(mesh.running()))
        (where,) = mesh.running()
        if where != "peer-1":  # else the client would submit them anew elsewhere
            mesh.kill(where)
        tokens = [handle.result() for handle in handles]
        assert len(set(tokens)) == 5
        ended = [line for line in diary if line.startswith("ends")]
        assert len(ended) == 5
        for begun, after in itertools.pairwise(diary):
            if after.startswith("ends"):
                assert begun == after.replace("ends", "begins")


def test_a_run_with_ballots_is_the_same_for_the_same_seed() -> None:
    def digest() -> str:
        with local_mesh(seed=12) as mesh:
            mesh.client.decide(may_ship, {"change": "tests"})
            mesh.client.board.strong.lease("printer")
        return mesh.digest

    assert digest() == digest()


def test_a_renewal_keeps_the_length_of_its_lease_unless_it_states_another():
    with LocalMesh(peers=1, agents=gate) as mesh:
        strong = mesh.client.board.strong
        grant = strong.renew(strong.lease("job", ttl=600))
        assert strong.held("job").left > 590
        strong.renew(strong.renew(grant, ttl=100))
        assert 90 < strong.held("job").left <= 100
    assert renewal_asked(grant, None).recorded == renewal_asked(grant, 30).arguments
