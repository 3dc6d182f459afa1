"""Machines that know an electorate, and the recovery of one that has lost its quorum."""

from protocols.voting.ballots import Ballots
from protocols.voting.commands import AdoptElectorate, FollowElectorate
from protocols.voting.electorate import make_recovery
from tests.support.protocols.members import up
from tests.support.protocols.voting_machines import (
    BALLOT_MESH,
    KEYRINGS,
    LOG_ROOT,
    BallotMesh,
    LogMesh,
    LogPeer,
    bundle,
    signer,
)

NOW = BallotMesh(1).now


def machine(index: int, n: int = 4) -> Ballots:
    """One that knows n electors and sees all of them, and one more peer."""
    made = Ballots(signer(index), BALLOT_MESH, 1)
    made.submit(AdoptElectorate(bundle(n)), NOW)
    for other in range(n + 1):
        if other != index:
            made.submit(up(signer(other).peer), NOW)
    return made


def epoch(made: Ballots) -> int:
    assert made.electorate is not None
    return made.electorate.epoch


def is_waiting(elector: LogPeer) -> bool:
    return elector.machine.abstention[0]


def recovery_of(places: list[int], by: LogPeer, number: int = 17) -> bytes:
    """A list that takes over where somebody's log ends."""
    peers = tuple(KEYRINGS[place].peer for place in places)
    return make_recovery(LOG_ROOT, number, peers, by.machine.height, by.machine.head)


def told(mesh: LogMesh, places: list[int], bundle: bytes) -> None:
    for place in places:
        elector = mesh.peers[place]
        elector.submit(FollowElectorate(bundle))
