"""A quorum of electors is lost for good: others take over on the root's word, in whole cores."""

import itertools

import msgspec
import pytest

from mesh.core.outward import Accuse
from protocols.machine import SECOND_NS
from protocols.voting.commands import (
    AdoptElectorate,
    AskVoter,
    CastAnswer,
    FollowElectorate,
    OpenBallot,
    ProposeElectorate,
    PutInOrder,
)
from protocols.voting.electorate import Root, make_recovery, open_bundle
from protocols.voting.events import BallotDecided, PutInOrderDone
from protocols.voting.ledger import Transact
from protocols.voting.messages import (
    AnswerShown,
    LogProof,
    LogProposal,
    LogVote,
    ProofShown,
    Proposal,
    VoteShown,
)
from protocols.wire import Message, encode
from simulations.world.observations import PeerStarted, Sent
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

SIGNED = (AnswerShown, VoteShown, ProofShown, Proposal, LogVote, LogProof, LogProposal)
LATER_EPOCH = 17


class Agents:
    """Voters' agents that agree, and an ear for what electors say and whom they accuse."""

    hears = (AskVoter, BallotDecided, PutInOrderDone, PeerStarted, Accuse, *SIGNED)

    def __init__(self) -> None:
        self.said: dict[bytes, None] = {}
        self.decided: list[tuple[SimulatedPeer, BallotDecided]] = []
        self.done: dict[int, PutInOrderDone] = {}
        self.accused: list[Accuse] = []

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Answers at once, and notes the rest."""
        match event:
            case PeerStarted():
                world.at(world.now + SECOND_NS // 100, self._adopt, world, peer)
            case AskVoter():
                world.at(world.now, self._answer, peer, event.ballot)
            case BallotDecided():
                self.decided.append((peer, event))
            case PutInOrderDone():
                self.done[event.request] = event
            case Accuse():
                self.accused.append(event)
            case Sent():
                assert isinstance(event.message, Message)
                self.said[encode(event.message)] = None

    def _answer(self, peer: SimulatedPeer, ballot: bytes) -> None:
        peer.submit(CastAnswer(ballot, encode("yes")))

    def _adopt(self, world: World, peer: SimulatedPeer) -> None:
        """As each process does it with what lies in its folder."""
        peer.submit(AdoptElectorate(world.bundle))
        peer.submit(FollowElectorate(world.bundle))

    def finish(self, world: World) -> None:
        """Nothing is left to say."""


class Mesh:
    """Seven peers, of which the last four are electors."""

    def __init__(self, seed: int) -> None:
        self.agents = Agents()
        self.world = World(seed, 7, checkers=(self.agents,))
        self.world.elect(4)
        for peer in self.world.peers:
            peer.start(())
        self.run(5)

    def run(self, seconds: int) -> None:
        self.world.run(seconds * SECOND_NS)

    def peer(self, number: int) -> SimulatedPeer:
        return self.world.peers[number - 1]

    def stop(self, *numbers: int) -> None:
        for number in numbers:
            self.peer(number).stop()

    def put(self, at: int, request: int, value: bytes | None = None) -> bytes | None:
        """Writes a key, or reads it; what it held before."""
        writes = () if value is None else (("key", value),)
        refused = self.peer(at).submit(
            PutInOrder(request, (Transact(writes=writes, reads=("key",)),))
        )
        assert refused is None, refused
        self.run(20)
        (result,) = self.agents.done[request].results
        held = result.values[0][1]
        assert held is None or isinstance(held, bytes)
        return held

    def decide(self, at: int, request: int) -> set[str]:
        """Opens a ballot; the names of those that have a certificate that is certified."""
        self.agents.decided.clear()
        question = OpenBallot(request, "judge", "1", encode(request), close_ms=1_000)
        assert self.peer(at).submit(question) is None
        self.run(20)
        return {peer.name for peer, event in self.agents.decided if event.status == "certified"}


def recover(mesh: Mesh, by: int) -> None:
    """The quorum is gone; the root names others after the last block of one survivor."""
    mesh.run(30)
    world, survivor = mesh.world, mesh.peer(by)
    refused = survivor.submit(PutInOrder(100, (Transact(reads=("key",)),)))
    assert refused is not None
    assert refused.kind == "NoQuorum"
    assert survivor.core is not None
    log = survivor.core.log
    electors = tuple(mesh.peer(number).peer for number in (4, 5, 1, 2))
    root = Root(world.root, world._root)  # noqa: SLF001  # the root's key is nobody else's
    bundle = make_recovery(root, LATER_EPOCH, electors, log.height, log.head)
    assert survivor.submit(ProposeElectorate(bundle)) is None
    mesh.run(20)
    world.bundle = bundle


@pytest.mark.parametrize("seed", range(3))
def test_others_take_over_with_all_that_was_acknowledged(seed: int) -> None:
    mesh = Mesh(seed)
    assert mesh.put(7, 1, b"before") is None
    assert mesh.decide(3, 1) == {"peer-3", "peer-4", "peer-5", "peer-6", "peer-7"}
    mesh.stop(6, 7)
    recover(mesh, by=4)
    for peer in mesh.world.peers[:5]:
        assert peer.core is not None
        assert peer.core.voting.electorate is not None
        assert peer.core.voting.electorate.epoch == LATER_EPOCH, peer.name
    assert mesh.put(1, 2, b"after") == b"before"
    assert mesh.decide(3, 2) == {"peer-1", "peer-2", "peer-3", "peer-4", "peer-5"}
    mesh.peer(6).start(())
    mesh.peer(7).start(())
    mesh.run(20)
    assert mesh.put(5, 3) == b"after"
    assert mesh.agents.accused == []


def test_signatures_from_before_a_recovery_count_for_nothing_after_it() -> None:
    mesh = Mesh(9)
    mesh.put(7, 1, b"before")
    mesh.stop(5)
    for request in range(2, 7):  # heights that are settled again, by others
        mesh.put(7, request, b"%d" % request)
        mesh.decide(3, request)
    said = list(mesh.agents.said)
    assert len(said) > 100
    mesh.stop(4, 6, 7)
    mesh.peer(5).start(())
    recover(mesh, by=5)
    mesh.peer(4).start(())  # it knows more, and forgets it
    assert mesh.put(1, 10, b"after") == b"before"
    mesh.peer(6).start(())
    mesh.run(10)
    # Two that were electors say it all again; one of them is an elector still.
    for speaker, number in itertools.product((4, 6), (1, 2, 5)):
        mesh.world.inject(mesh.peer(speaker), mesh.peer(number).peer, tuple(said))
    assert mesh.decide(3, 10) >= {"peer-1", "peer-2", "peer-4", "peer-5"}
    assert mesh.put(2, 11) == b"after"
    assert mesh.agents.accused == []
    found = {open_bundle(mesh.world.bundle, mesh.world.root, mesh.peer(1).keyring)}
    assert {peer.core.voting.electorate for peer in mesh.world.peers[:6] if peer.core} == found
