"""Garbage of the blackboard while a peer is gone, and once it is known to be gone for good."""

import pytest

from protocols.blackboard.commands import Edit, WriteBoard
from protocols.machine import SECOND_NS
from protocols.wire import encode
from simulations.checkers.blackboard.board import (
    BoardConverges,
    BoardKeepsWhatItAcknowledged,
    readings,
)
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

ENDS_S = 400
"""The credential of whoever goes is good for so long; clocks may differ by five minutes more."""


def write(peer: SimulatedPeer, request: int, key: str, action: str) -> None:
    value = encode("here") if action == "put" else b""
    assert peer.submit(WriteBoard(request, (Edit(key, action, value),))) is None


def tombstones(peer: SimulatedPeer) -> int:
    assert peer.core is not None
    return sum(op.is_tombstone for op, _ in peer.core.board.replica.live())


@pytest.mark.parametrize("why", ["revoked", "ended"])
def test_who_is_gone_for_good_holds_no_garbage_and_what_was_deleted_stays_away(why: str) -> None:
    world = World(1, 5, checkers=(BoardConverges(), BoardKeepsWhatItAcknowledged()))
    *others, gone = world.peers
    if why == "ended":
        gone.credential = world.admit(gone.peer, lasts_s=ENDS_S)
    for peer in world.peers:
        peer.start(())
    world.run(5 * SECOND_NS)
    write(others[0], 1, "default/old", "put")
    world.run(15 * SECOND_NS)
    for peer in others:
        world.network.cut(gone.peer, peer.peer)
        world.network.cut(peer.peer, gone.peer)
    write(gone, 2, "default/only there", "put")
    write(others[0], 3, "default/old", "delete")
    world.run(15 * SECOND_NS)
    gone.stop("crash")
    world.network.heal()
    world.run(120 * SECOND_NS)
    assert [tombstones(peer) for peer in others] == [1] * 4, "it may come back"

    if why == "revoked":
        assert world.revoke(others[0], gone)
    world.run((ENDS_S + 300) * SECOND_NS)
    assert [tombstones(peer) for peer in others] == [0] * 4

    if why == "ended":
        gone.credential = world.admit(gone.peer)
    gone.start()
    world.run(60 * SECOND_NS)
    brought = [] if why == "revoked" else ["default/only there"]
    assert [list(readings(peer, "", world.now)) for peer in others] == [brought] * 4
    if why == "ended":
        world.finish()
