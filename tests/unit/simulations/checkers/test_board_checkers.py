"""The checkers of the blackboard catch what they are there for."""

import pytest

from protocols.blackboard.commands import Edit, WriteBoard
from protocols.machine import SECOND_NS
from protocols.wire import encode
from simulations.checkers.blackboard.board import BoardConverges
from simulations.world.world import Violation, World


def meeting() -> World:
    """Three peers that hold one entry."""
    world = World(1, 3)
    for peer in world.peers:
        peer.start(())
    world.run(3 * SECOND_NS)
    assert world.peers[0].submit(WriteBoard(1, (Edit("a", "put", encode("here")),))) is None
    world.run(SECOND_NS)
    return world


def test_replicas_that_hold_the_same_and_read_otherwise_are_noticed() -> None:
    world = meeting()
    BoardConverges().finish(world)
    assert world.coverage["board: entries read at the end"] == 1
    core = world.peers[2].core
    assert core is not None
    core.board.replica.mask = lambda key, wall_ms: lambda writer: False
    with pytest.raises(Violation, match="board-converges: default/a reads as None at peer-3"):
        BoardConverges().finish(world)
