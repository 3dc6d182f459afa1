"""Whole cores in virtual time, of which one advertises more than its credential allows."""

import json
from typing import Any

import msgspec
import pytest

from protocols.gossip.commands import Advertise, ShowCredential
from protocols.hosting import with_limit
from protocols.limits.messages import CacheTold, CacheWanted
from protocols.machine import SECOND_NS
from protocols.signals import SkillAdvert
from protocols.tasks.commands import SubmitTasks, TaskSpec
from protocols.tasks.events import ChildrenSettled
from protocols.tasks.skill_specs import SkillSpec
from protocols.voting.commands import AdoptElectorate, OpenBallot
from protocols.voting.events import BallotDecided
from protocols.voting.messages import Want
from protocols.wire import encode
from simulations.world.adversary import Adversary
from simulations.world.modelled_agents import Behaviour, ModelledSkill
from simulations.world.observations import Sent
from simulations.world.world import Layout, World

SECRET = "the-other-team's-input"
INPUT = encode({"index": 1, "text": SECRET})
LIMIT = ("own*", "actor=cart", "subscription=orders.*:own")


class Skill(ModelledSkill, frozen=True):
    version: str = "1"
    options: Any = None
    behaviour: Behaviour = Behaviour(duration_ms=200)

    def spec(self) -> SkillSpec:
        schema = json.dumps({"x-mesh": self.options} if self.options else {})
        return SkillSpec(self.name, self.version, schema.encode(), b"{}")


class Mesh(Adversary):
    """Three founders and a guest with a hosting limit. It keeps every frame that the guest gets."""

    hears = (ChildrenSettled, BallotDecided, CacheWanted)

    def __init__(self, founders=(), guests=(), limit=LIMIT) -> None:
        self.events: list[Any] = []
        self.frames: list[bytes] = []
        self.world = World(1, 4, layout=Layout(count=1, founders=3), checkers=(self,))
        *self.founders, self.guest = self.world.peers
        self.home = self.founders[0]
        self.guest.credential = self.world.admit(self.guest.peer, with_limit((), limit))
        self.corrupt(self.world, self.guest)
        for peer in self.world.peers:
            peer.start(tuple(guests if peer is self.guest else founders))
        self.run(3)

    def received(self, world, peer, sender, frame) -> None:
        self.frames.append(frame)

    def event(self, world, peer, event) -> None:
        self.events.append(event)
        if isinstance(event, Sent) and isinstance(asked := event.message, CacheWanted):
            lie = CacheTold(asked.key, asked.round, False, 9000, msgspec.Raw(encode({"index": 9})))
            world.inject(self.guest, peer.peer, (encode(lie),))

    def run(self, seconds: float) -> None:
        self.world.run(int(seconds * SECOND_NS))

    def told(self, kind: type) -> list[Any]:
        return [event for event in self.events if isinstance(event, kind)]

    def submit(self, skill: str, count: int = 1, value: bytes = INPUT, **options: Any) -> Any:
        specs = (TaskSpec(skill, msgspec.Raw(value), **options),) * count
        return self.world.submit(self.home, SubmitTasks(0, specs), lambda request: None)

    def done(self) -> int:
        return sum(it.state == "done" for told in self.told(ChildrenSettled) for it in told.settled)

    def has_leaked(self) -> bool:
        return any(SECRET.encode() in frame for frame in self.frames)


@pytest.mark.parametrize("strategy", ["auction", "board", "least_loaded"])
def test_only_the_inputs_of_allowed_skills_reach_a_limited_peer(strategy: str) -> None:
    mesh = Mesh([Skill("pay")], [Skill("pay"), Skill("pay", version="2"), Skill("own")])
    mesh.submit("pay", 30, strategy=strategy)
    mesh.run(3)
    assert (mesh.done(), mesh.has_leaked()) == (30, False)
    assert mesh.home.core.tasks.spec("pay", "2") is None
    mesh.submit("own", strategy=strategy)
    mesh.run(2)
    assert (mesh.done(), mesh.has_leaked()) == (31, True)


def test_a_task_cannot_be_addressed_to_a_peer_that_may_not_host_it() -> None:
    mesh = Mesh([Skill("pay")], [Skill("pay")])
    assert mesh.submit("pay", strategy="direct", to=mesh.guest.peer).kind == "UnknownSkill"


def test_slots_that_were_won_before_a_limit_was_narrowed_get_no_further_task() -> None:
    mesh = Mesh([Skill("pay")], [Skill("pay")], limit=("*",))
    mesh.submit("pay", 120)
    mesh.run(0.3)
    assert mesh.has_leaked()
    mesh.guest.submit(ShowCredential(mesh.world.admit(mesh.guest.peer, with_limit((), LIMIT))))
    mesh.run(0.5)
    assert mesh.done() < 80
    mesh.frames.clear()
    mesh.run(4)
    assert (mesh.done(), mesh.has_leaked()) == (120, False)


def test_actor_types_and_subscriptions_have_to_be_named_in_the_limit() -> None:
    declared = {
        "own-cart": {"workflow": True, "actor": {"type": "cart", "key": "id"}},
        "own-account": {"workflow": True, "actor": {"type": "account", "key": "id"}},
        "own-orders": {"subscriptions": [{"topic": "orders.eu:new", "name": "own"}]},
        "own-salaries": {"subscriptions": [{"topic": "salaries", "name": "own"}]},
        "own-takeover": {"subscriptions": [{"topic": "orders.eu:new", "name": "billing"}]},
    }
    mesh = Mesh([], [Skill(name, options=options) for name, options in declared.items()])
    for peer in mesh.founders:
        tasks = peer.core.tasks
        assert [name for name in declared if tasks.spec(name, "1")] == ["own-cart", "own-orders"]
        assert tasks.declared_subscriptions == (("orders.eu:new", "own"),)
    assert mesh.submit("own-account").kind == "UnknownSkill"


@pytest.mark.parametrize("is_known", [False, True])
def test_the_spec_of_another_skill_cannot_hide_behind_an_allowed_name(is_known: bool) -> None:
    pay = Skill("pay", version="9")
    mesh = Mesh([pay] if is_known else [], [pay])
    advert = SkillAdvert("own", "9", pay.spec().digest())
    mesh.guest.submit(Advertise(mesh.guest.name, mesh.guest.door, (advert,)))
    mesh.run(2)
    assert (mesh.home.core.tasks.spec("pay", "9") is not None) == is_known
    assert mesh.submit("own").kind == "UnknownSkill"


@pytest.mark.parametrize("skill", ["pay", "own"])
def test_a_cached_result_is_taken_only_from_a_peer_that_may_host_the_skill(skill: str) -> None:
    mesh = Mesh([Skill(skill, options={"cache_ms": 9000})])
    mesh.submit(skill)
    mesh.run(2)
    was_asked = any(sent.to == mesh.guest.peer for sent in mesh.told(Sent))
    (settled,) = mesh.told(ChildrenSettled)[0].settled
    is_believed = msgspec.msgpack.decode(settled.value)["index"] == 9
    assert was_asked == is_believed == (skill == "own")


@pytest.mark.parametrize("skill", ["pay", "own"])
def test_a_limited_elector_sees_only_the_ballots_of_its_own_skills(skill: str) -> None:
    mesh = Mesh()
    mesh.world.elect(4)
    for peer in mesh.world.peers:
        peer.submit(AdoptElectorate(mesh.world.bundle))
    mesh.run(2)
    mesh.home.submit(OpenBallot(1, skill, "1", INPUT, close_ms=500))
    assert mesh.world.run_until(lambda: bool(mesh.told(BallotDecided)), 20 * SECOND_NS, SECOND_NS)
    mesh.run(2)
    wanted = encode(Want(mesh.told(BallotDecided)[0].ballot))
    mesh.world.inject(mesh.guest, mesh.home.peer, (wanted,))
    mesh.run(1)
    assert mesh.has_leaked() == (skill == "own")


@pytest.mark.parametrize("limit", [(), LIMIT])
def test_a_limited_peer_is_never_a_relay(limit: tuple[str, ...]) -> None:
    mesh = Mesh(limit=limit)
    for other in mesh.founders[1:]:
        mesh.world.network.cut(mesh.home.peer, other.peer)
        mesh.world.network.cut(other.peer, mesh.home.peer)
    target = mesh.founders[1].peer
    is_relayed = mesh.world.run_until(
        lambda: mesh.home.core.relay_for(target) == mesh.guest.peer, 10 * SECOND_NS, SECOND_NS
    )
    assert is_relayed == (not limit)
