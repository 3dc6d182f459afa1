"""Whole cores in virtual time, of which some may not hold replicas."""

from typing import Any

import msgspec
import pytest

from mesh.core.admission import Admitted
from mesh.core.framing import FrameWriter
from mesh.core.outward import Accuse
from mesh.core.replica_rights import EARLY_LIMIT, EARLY_NS, EarlyMessages
from protocols.credentials import ROLE_NO_REPLICAS
from protocols.gossip.commands import ShowCredential
from protocols.limits.messages import SwapAnswer
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions import messages
from protocols.partitions.routes import Generation, Route, nonce_of, peer_of
from protocols.partitions.storage.layout import read_founding
from protocols.raft.messages import TimeoutNow
from protocols.signals import CredentialRenewed
from protocols.tasks.commands import LookUpTask, SubmitTasks, TaskSpec
from protocols.tasks.events import ChildrenAccepted, ChildrenSettled, TaskLookedUp
from protocols.tasks.ids import keyed_id
from protocols.tasks.messages import Adopt, ClaimKeys, JobKey, PausesTold, SubmitAnswer, SubmitBatch
from protocols.tasks.parameters import TERM
from protocols.tasks.pause_table import PauseTable
from protocols.wire import encode
from simulations.world.modelled_agents import Behaviour, ModelledSkill
from simulations.world.observations import Sent
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Layout, World

SKILL = ModelledSkill("work", 8, timeout_ms=9000, behaviour=Behaviour(duration_ms=500))
TASK = keyed_id("default", "key")


class Mesh:
    """Founders that have the right, and a guest that lacks it. Only the guest hosts the skill."""

    hears = (ChildrenAccepted, ChildrenSettled, TaskLookedUp, Accuse, SubmitBatch)

    def __init__(self, founders: int = 3, is_guest_up: bool = True) -> None:
        self.events: list[Any] = []
        layout = Layout(count=1, founders=founders)
        self.world = World(1, founders + 1, layout=layout, checkers=(self,))
        *self.founders, self.guest = self.world.peers
        self.guest.credential = self.world.admit(self.guest.peer, (ROLE_NO_REPLICAS,))
        for peer in self.founders:
            peer.start(())
        if is_guest_up:
            self.guest.start((SKILL,))
        self.world.run(4 * SECOND_NS)

    def event(self, world: World, peer: SimulatedPeer, event: Any) -> None:
        self.events.append(event)

    def finish(self, world: World) -> None:
        """There is nothing to check at the end."""

    def told(self, kind: type) -> list[Any]:
        return [event for event in self.events if isinstance(event, kind)]

    def until(self, kind: type) -> Any:
        assert self.world.run_until(lambda: bool(self.told(kind)), 20 * SECOND_NS, MILLISECOND_NS)
        return self.told(kind)[0]

    def route(self) -> Route:
        return self.founders[0].core.partitions.route(0)

    def submit(
        self,
        home: SimulatedPeer,
    ) -> None:
        spec = TaskSpec("work", msgspec.Raw(encode({"index": 1})), key="key", space="default")
        assert self.world.submit(home, SubmitTasks(0, (spec,)), lambda request: None) is None

    def say(self, sender: SimulatedPeer, receiver: SimulatedPeer, message: msgspec.Struct) -> None:
        if sender.core is not None:
            sender.transmit(sender.core, receiver.peer, (encode(message),))
        else:
            for frame in FrameWriter(1).frames((encode(message),)):
                receiver.receive(sender.peer, frame)
        self.world.run(100 * MILLISECOND_NS)

    def false_announcement(self) -> messages.Announcement:
        """Return the guest's claim to lead a later generation, which would retire all replicas."""
        replica = self.guest.peer + bytes(8)
        route = Route(0, Generation(9, 9), 9, replica, 9, (replica,), ())
        return messages.Announcement(read_founding(self.founders[0].disk.store), (route,))


@pytest.mark.parametrize("founders", [1, 2, 3])
def test_a_peer_without_the_right_submits_runs_follows_and_looks_up_a_task(founders: int) -> None:
    mesh = Mesh(founders)
    mesh.submit(mesh.guest)
    assert mesh.until(ChildrenAccepted).copies == (3 if founders == 3 else 1)
    assert mesh.until(ChildrenSettled).settled[0].state == "done"
    mesh.guest.submit(LookUpTask(77, TASK))
    assert mesh.until(TaskLookedUp).view.state == "done"
    mesh.world.run(25 * SECOND_NS)
    assert set(map(peer_of, mesh.route().replicas)) == {peer.peer for peer in mesh.founders}
    assert not mesh.told(Accuse)


def test_replica_messages_from_a_peer_without_the_right_are_ignored_and_blamed() -> None:
    mesh = Mesh()
    before, victim = mesh.route(), mesh.founders[0]
    (nonce,) = [nonce_of(each) for each in before.voters if peer_of(each) == victim.peer]
    announcement = mesh.false_announcement()
    lies = [
        announcement,
        messages.ReplicaWanted(announcement.founding, announcement.routes[0], 1),
        messages.RaftMessages((messages.Envelope(0, bytes(8), nonce, TimeoutNow(99)),)),
        messages.EvacuationWanted(victim.peer, 1),
        messages.RecoveryWanted(0, True),
        messages.SurveyAnswered(1, 1, ()),
        messages.Reports(1, ()),
        Adopt(TERM + 99, (JobKey(TASK, 1),)),
        ClaimKeys(0, 0, ()),
        PausesTold(PauseTable(revision=9)),
        SwapAnswer(1, 1, True, None, 0),
    ]
    for count, lie in enumerate(lies, 1):
        mesh.say(mesh.guest, victim, lie)
        assert mesh.route() == before
        assert [each.peer for each in mesh.told(Accuse)] == [mesh.guest.peer] * count
    mesh.world.run(5 * SECOND_NS)
    assert mesh.route().replicas == before.replicas


def test_a_peer_without_the_right_asks_for_the_pause_table_and_does_not_forward_it() -> None:
    mesh = Mesh(is_guest_up=False)
    mesh.guest.start((SKILL,))
    mesh.world.run(SECOND_NS)
    mesh.say(mesh.founders[0], mesh.guest, PausesTold(PauseTable(revision=9)))
    mesh.guest.stop()
    mesh.guest.start((SKILL,))
    mesh.world.run(SECOND_NS)
    mesh.founders[1].stop()
    mesh.founders[1].start(())
    mesh.world.run(SECOND_NS)
    assert not mesh.guest.core.tasks._leader.gate.pauses.may_be_old  # noqa: SLF001
    assert not mesh.told(Accuse)


def test_a_peer_gains_nothing_by_withholding_its_member_record() -> None:
    mesh = Mesh(is_guest_up=False)
    before = mesh.route()
    mesh.say(mesh.guest, mesh.founders[0], mesh.false_announcement())
    assert (mesh.route(), mesh.told(Accuse)) == (before, [])
    mesh.guest.start(())
    assert mesh.until(Accuse).peer == mesh.guest.peer
    assert mesh.route() == before


def test_a_newcomer_learns_the_routes_although_they_arrive_before_the_leaders_record() -> None:
    mesh = Mesh(1, is_guest_up=False)
    mesh.guest.start(())
    mesh.world.run(200 * MILLISECOND_NS)
    assert mesh.guest.core.partitions.route(0) == mesh.route()


def test_a_peer_without_the_right_cannot_acknowledge_a_submission_for_the_leader() -> None:
    mesh = Mesh()
    leader = mesh.world.by_id[peer_of(mesh.route().leader)]
    home = next(peer for peer in mesh.founders if peer is not leader)
    mesh.world.network.cut(leader.peer, home.peer)
    mesh.submit(home)
    for _ in range(2):  # The dry run, and the submission itself.
        mesh.world.run(10 * MILLISECOND_NS)
        mesh.say(mesh.guest, home, SubmitAnswer(mesh.told(Sent)[-1].message.request, 3))
    assert not mesh.told(ChildrenAccepted)


def test_a_peer_without_the_right_may_adopt_the_attempts_of_its_local_store() -> None:
    mesh = Mesh(1)
    mesh.say(mesh.guest, mesh.founders[0], Adopt(TERM, (JobKey(TASK, 1),)))
    assert not mesh.told(Accuse)


def test_replicas_leave_a_peer_whose_new_credential_lacks_the_right() -> None:
    mesh = Mesh()
    loser = mesh.founders[2]
    credential = mesh.world.admit(loser.peer, (ROLE_NO_REPLICAS,))
    loser.submit(ShowCredential(credential))
    loser.submit(CredentialRenewed(loser.peer, credential))
    mesh.world.run(10 * SECOND_NS)
    assert set(map(peer_of, mesh.route().replicas)) == {peer.peer for peer in mesh.founders[:2]}
    assert (loser.core.partitions.status(), mesh.told(Accuse)) == ([], [])


def test_early_messages_are_limited_in_number_and_age() -> None:
    early = EarlyMessages()
    for number in range(EARLY_LIMIT + 1):
        early.add(Admitted(b"ab"[number % 2 :][:1], Adopt, number), 0)
    assert [each.message for each in early.take(b"a", 1)] == list(range(2, EARLY_LIMIT + 1, 2))
    assert early.take(b"a", 1) == early.take(b"b", EARLY_NS) == []
