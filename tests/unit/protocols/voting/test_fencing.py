"""Fencing tokens grow when the log loses its end, and when it began in an earlier release."""

import pytest
from msgspec.structs import astuple, replace

from protocols.machine import SECOND_NS
from protocols.voting.blocks import (
    ACTIONS_LIMIT,
    GENESIS,
    ORDERS_LIMIT,
    TOKENS_PER_MS,
    Block,
    LegacyBlock,
    decode_block,
    instance_of,
    sign_order,
)
from protocols.voting.electorate import make_recovery
from protocols.voting.ledger import Acquire
from protocols.wire import encode
from tests.support.protocols.voting_machines import KEYRINGS, LOG_ROOT, LogMesh, bundle_of, put
from tests.unit.protocols.voting.electorates import recovery_of, told


def token(mesh, place):
    peer = mesh.peers[place]
    request = len(peer.done) + 1
    peer.put(request, Acquire("printer", "me", 1))
    mesh.run(2)
    (result,) = peer.done[request].results
    assert result.is_done
    return result.version


def test_tokens_grow_when_a_peer_without_the_log_takes_over():
    mesh = LogMesh(1, outsiders=1)
    told(mesh, [1], bundle_of([0]))
    before = [token(mesh, 1) for _ in range(3)]
    mesh.down(0)
    mesh.blocks.clear()
    told(mesh, [1], make_recovery(LOG_ROOT, 17, (KEYRINGS[1].peer,), 0, GENESIS))
    assert max(before) < token(mesh, 1) < 2**53
    assert mesh.peers[1].machine.height == 1


LIES = {
    "slow clock": lambda block: block,
    "old time": lambda block: replace(block, time_ms=block.time_ms - 60_000),
    "old format": lambda block: LegacyBlock(*astuple(block)),
}


@pytest.mark.parametrize("lie", LIES)
@pytest.mark.parametrize("is_restarted", [False, True])
def test_the_first_proposer_after_a_recovery_cannot_lower_the_tokens(lie, is_restarted):
    mesh, heirs = LogMesh(1, outsiders=4), [1, 2, 3, 4]
    before = token(mesh, 0)
    mesh.down(0)
    mesh.blocks.clear()
    told(mesh, heirs, recovery_of(heirs, mesh.peers[1]))
    for place in heirs if is_restarted else ():
        mesh.peers[place].restart(True)
    mesh.run(1)
    first, second, *_ = mesh.peers[1].machine.electorate.order(instance_of(17, 1))
    liar = mesh.peers[heirs[first]]
    liar.skew_ns = -60 * SECOND_NS if lie == "slow clock" else 0
    propose = liar.machine.propose
    liar.machine.propose = lambda *at: (it := propose(*at)) and encode(LIES[lie](decode_block(it)))
    assert token(mesh, heirs[second]) > before


@pytest.mark.parametrize("is_compacted", [False, True])
def test_blocks_of_earlier_releases_keep_their_tokens_and_cannot_follow_new_ones(
    monkeypatch, is_compacted
):
    mesh = LogMesh(1)
    elector = mesh.peers[0]
    with monkeypatch.context() as earlier:
        earlier.setattr("protocols.voting.log.Block", LegacyBlock)
        assert [token(mesh, 0), token(mesh, 0)] == [1 << 16, 2 << 16]
    state = elector.machine.state()
    elector.restart(is_compacted)
    assert elector.machine.state() == state
    assert token(mesh, 0) > 2 << 16

    elector.restart(is_compacted)
    order = sign_order(KEYRINGS[0], 2**60, (put("a", b""),))
    fields = (4, elector.machine.head, decode_block(mesh.blocks[3]).time_ms + 1, b"", (order,))
    assert elector.machine.accepts(1, encode(Block(*fields)), b"", 0, elector.now())
    assert not elector.machine.accepts(1, encode(LegacyBlock(*fields)), b"", 0, elector.now())


def test_a_millisecond_has_enough_tokens_for_a_full_block():
    assert ORDERS_LIMIT * ACTIONS_LIMIT <= TOKENS_PER_MS
