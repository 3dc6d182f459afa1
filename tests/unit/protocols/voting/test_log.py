"""The ordered log: blocks, catching up, liars, restarts, and histories that are linearisable."""

import random

import msgspec
import pytest

from protocols.errors import Refused
from protocols.machine import SECOND_NS
from protocols.quorum import quorum, tolerated
from protocols.signals import MemberForgotten
from protocols.voting import messages, records
from protocols.voting.blocks import (
    CLOCK_SLACK_MS,
    STATE_EVERY,
    Block,
    decode_block,
    instance_of,
    sign_order,
)
from protocols.voting.chain import BLOCKS_KEPT
from protocols.voting.commands import FollowElectorate, PutInOrder, TakeBack
from protocols.voting.ledger import PARTS_LIMIT, Acquire, Action, Result, Transact
from protocols.voting.orders import WAITING_LIMIT
from protocols.voting.votes import digest_of
from protocols.wire import encode
from simulations.models.linearisability import NEVER, Operation, is_linearisable
from tests.support.protocols.members import up
from tests.support.protocols.voting_machines import (
    DELAY_NS,
    KEYRINGS,
    LogMesh,
    LogPeer,
    bundle_of,
    get,
    put,
    swap,
)


def leader_of(mesh: LogMesh) -> LogPeer:
    """Who leads the next height."""
    machine = mesh.peers[0].machine
    assert machine.electorate is not None
    name = instance_of(1, machine.height + 1)
    return mesh.peers[machine.electorate.order(name)[0]]


@pytest.mark.parametrize("n", [4, 5, 7])
def test_an_entry_takes_three_delays_from_the_proposal(n: int) -> None:
    mesh = LogMesh(n)
    leader = leader_of(mesh)
    begun = mesh.now_ns
    leader.put(1, put("a", b"1"))
    mesh.run(1, lambda: 1 in leader.done)
    assert (mesh.now_ns - begun) // DELAY_NS == 3
    mesh.run(1)
    assert mesh.same() == 1
    assert all(elector.blamed == [] for elector in mesh.peers)


@pytest.mark.parametrize("n", [2, 4, 7])
def test_what_comes_meanwhile_goes_into_one_block(n: int) -> None:
    mesh = LogMesh(n)
    for request in range(200):
        mesh.peers[request % n].put(request, swap("a", None, b"1"), get("a"))
    mesh.run(5)
    done = {k: v for elector in mesh.peers for k, v in elector.done.items()}
    assert len(done) == 200
    assert sum(each.results[0].is_done for each in done.values()) == 1, "one wins"
    assert all(each.results[1].values[0][1] == b"1" for each in done.values())
    assert mesh.same() <= 200 // min(32, 200 // n) + 2
    assert all(elector.blamed == [] for elector in mesh.peers)


@pytest.mark.parametrize("n", [4, 5, 7])
def test_f_dead_electors_do_not_stop_the_log_and_one_more_does(n: int) -> None:
    mesh = LogMesh(n)
    for place in range(1, 1 + tolerated(n)):
        mesh.down(place)
    for request in range(8):
        mesh.peers[0].put(request, put("a", b"%d" % request))
        mesh.run(20, lambda: request in mesh.peers[0].done)  # noqa: B023
        assert request in mesh.peers[0].done
    for place in range(1, n - quorum(n) + 2):
        mesh.down(place)
    mesh.peers[0].submit(MemberForgotten(mesh.peers[1].keyring.peer))  # It still counts as dead.
    with pytest.raises(Refused, match="NoQuorum"):
        mesh.peers[0].put(99, put("a", b""))


def test_a_silent_leader_costs_a_view_and_no_more() -> None:
    mesh = LogMesh(4)
    leader = leader_of(mesh)
    leader.lies = lambda to, message: []
    asker = next(elector for elector in mesh.peers if elector is not leader)
    asker.put(1, put("a", b"1"))
    mesh.run(5, lambda: 1 in asker.done)
    assert 1 in asker.done


def test_a_height_with_nothing_left_to_settle_falls_silent() -> None:
    mesh = LogMesh(4)
    leader = leader_of(mesh)
    asker = next(elector for elector in mesh.peers if elector is not leader)
    leader.is_up = False
    asker.put(1, put("a", b"1"))
    signed = records.LogVoteRecord
    mesh.run(5, lambda: any(isinstance(record, signed) for record in asker.disk))
    leader.is_up = True
    mesh.under_way.clear()
    for elector in mesh.peers:
        elector.restart()  # they remember the view that they began to end, and not the order
    mesh.run(60)
    said: list[LogPeer] = []

    def note(sender: LogPeer, receiver: LogPeer) -> bool:
        said.append(sender)
        return True

    mesh.passes = note
    mesh.run(60)
    assert said == []
    asker.put(2, put("a", b"2"))
    mesh.run(5)
    assert 2 in asker.done
    assert mesh.same() == 1


@pytest.mark.parametrize("missed", [3, BLOCKS_KEPT + 10])
def test_an_elector_that_was_away_catches_up(missed: int) -> None:
    mesh = LogMesh(4)
    away = mesh.peers[3]
    away.put(1, put("before", b"1"))
    mesh.run(2)
    mesh.down(3)
    for request in range(missed):
        mesh.peers[0].put(request + 10, put(f"k{request % 7}", b"%d" % request))
        mesh.run(5, lambda: request + 10 in mesh.peers[0].done)  # noqa: B023
    away.is_up = True
    away.restart()
    for other in mesh.peers[:3]:
        away.submit(up(other.keyring.peer))
    mesh.run(2)
    mesh.peers[1].put(5, get("k0"))
    mesh.run(60, lambda: away.machine.height == mesh.peers[0].machine.height)
    mesh.run(5)
    assert mesh.same() == missed + 2
    away.put(6, put("after", b"1"))
    mesh.run(5)
    assert 6 in away.done
    away.restart(True)
    away.restart()


def test_states_are_finalised_now_and_then() -> None:
    mesh = LogMesh(1)
    for request in range(STATE_EVERY):
        mesh.peers[0].put(request, put("a", b"%d" % request))
    (record,) = [each for each in mesh.peers[0].machine.snapshot()
                 if isinstance(each, records.BlockRecord) and each.block.state]  # fmt: skip
    assert record.block.state


def test_a_leader_cannot_make_up_or_change_an_order() -> None:
    mesh = LogMesh(4)
    liar = leader_of(mesh)
    other = next(elector for elector in mesh.peers if elector is not liar)
    forged = sign_order(liar.keyring, 1, (put("a", b"forged"),))
    body = msgspec.msgpack.decode(forged.body)
    body[1] = other.keyring.peer
    forged = msgspec.structs.replace(forged, body=msgspec.msgpack.encode(body))
    for elector in mesh.peers:
        if elector is not liar:
            peer = liar.keyring.peer
            elector.hear(peer, messages.OrderSent(forged))
            assert elector.blamed == [(peer, "sent a request without a valid signature")]
            assert elector.machine.deadline() is None, "nothing to settle"


def test_an_order_is_carried_out_once_however_often_it_is_said() -> None:
    mesh = LogMesh(4)
    said: list[messages.OrderSent] = []
    first = mesh.peers[0]

    def keep(to: bytes, message: msgspec.Struct) -> list[msgspec.Struct]:
        if isinstance(message, messages.OrderSent):
            said.append(message)
        return [message]

    first.lies = keep
    first.put(1, swap("a", None, b"1"))
    mesh.run(2)
    height = mesh.same()
    peer = first.keyring.peer
    for elector in mesh.peers[1:]:
        elector.hear(peer, said[0])
    mesh.run(30)
    assert mesh.same() == height


def test_a_block_with_an_order_that_was_carried_out_is_refused() -> None:
    mesh = LogMesh(4)
    elector = mesh.peers[0]
    elector.put(1, put("a", b"1"))
    mesh.run(2)
    payload = mesh.blocks[1]
    first = decode_block(payload)
    assert first is not None
    time_ms = first.time_ms + 1
    new = sign_order(elector.keyring, 2, (get("a"),))
    for orders, is_good in ((first.orders, False), ((new,), True), ((new, new), False)):
        block = Block(2, digest_of(payload), time_ms, b"", orders)
        accepted = mesh.peers[1].machine.accepts(1, encode(block), b"", 0, elector.now())
        assert accepted is is_good


def test_electors_of_a_list_to_come_do_not_settle_the_past_anew() -> None:
    mesh = LogMesh(1, outsiders=3)
    later = bundle_of([0, 1, 2, 3], epoch=2)
    newcomers = mesh.peers[1:]
    for newcomer in newcomers:
        newcomer.submit(FollowElectorate(later))
        with pytest.raises(Refused, match="Busy"):
            newcomer.put(1, put("a", b"1"))
    order = messages.OrderSent(sign_order(KEYRINGS[1], 1, (put("a", b"1"),)))
    for newcomer in newcomers[1:]:
        peer = KEYRINGS[1].peer
        newcomer.hear(peer, order)
        assert newcomer.machine.instance is None
        assert not any(isinstance(each, records.LogVoteRecord) for each in newcomer.disk)


def test_a_block_of_the_future_waits_and_of_the_past_is_refused() -> None:
    mesh = LogMesh(4)
    liar = leader_of(mesh)
    liar.skew_ns = (CLOCK_SLACK_MS + 5_000) * 1_000_000
    others = [elector for elector in mesh.peers if elector is not liar]
    others[0].put(1, put("a", b"1"))
    mesh.run(4, lambda: 1 in others[0].done)
    assert 1 in others[0].done, "the next leader's clock is right"
    wall_ms = others[0].now().wall_ns // 1_000_000
    assert others[0].done[1].time_ms <= wall_ms + CLOCK_SLACK_MS


def test_a_lock_whose_holder_died_is_free_again() -> None:
    mesh = LogMesh(4)
    mesh.peers[3].put(1, Acquire("lock", "three", 2_000))
    mesh.run(1)
    mesh.down(3)
    mesh.peers[0].put(2, Acquire("lock", "zero", 2_000))
    mesh.run(1)
    assert mesh.peers[0].done[2].results[0].reason == "held"
    mesh.run(2)
    mesh.peers[0].put(3, Acquire("lock", "zero", 2_000))
    mesh.run(2)
    (held,) = mesh.peers[0].done[3].results
    assert held.is_done
    assert held.version > mesh.peers[3].done[1].results[0].version


def test_electors_change_through_the_log() -> None:
    mesh = LogMesh(4, outsiders=1)
    mesh.peers[0].put(1, put("a", b"1"))
    mesh.run(2)
    later = bundle_of([0, 1, 2, 3, 4], epoch=2)
    for elector in mesh.peers:
        elector.submit(FollowElectorate(later))
    assert mesh.peers[0].machine.electorate is not None
    mesh.run(5)
    for elector in mesh.peers[:4]:
        assert elector.machine.electorate is not None
        assert elector.machine.electorate.epoch == 2
    newcomer = mesh.peers[4]
    for other in mesh.peers[:4]:
        newcomer.submit(up(other.keyring.peer))
    mesh.run(5)
    mesh.n = 5
    newcomer.put(2, get("a"))
    mesh.run(5)
    assert newcomer.done[2].results[0].values[0][1] == b"1"
    mesh.same()
    for elector in mesh.peers:
        elector.restart()
    mesh.peers[1].put(3, put("a", b"2"))
    mesh.run(5)
    assert 3 in mesh.peers[1].done


def test_a_list_that_the_root_did_not_sign_changes_nothing() -> None:
    mesh = LogMesh(4)
    bent = bytearray(bundle_of([4, 5, 6], epoch=2))
    bent[-1] ^= 1
    elector = mesh.peers[0]
    with pytest.raises(Refused, match="NoElectorate"):
        elector.submit(FollowElectorate(bytes(bent)))


def test_requests_that_wait_have_a_limit() -> None:
    mesh = LogMesh(4)
    mesh.passes = lambda sender, receiver: False
    elector = mesh.peers[0]
    for request in range(WAITING_LIMIT + 1):  # the first is under way by itself
        elector.put(request, get("a"))
    with pytest.raises(Refused, match="Busy"):
        elector.put(WAITING_LIMIT + 1, get("a"))
    with pytest.raises(Refused, match="TooLarge"):
        elector.submit(PutInOrder(1, (put("a", bytes(8_000)),) * 3))


@pytest.mark.parametrize(
    "action",
    [
        Transact(writes=tuple((str(key), b"1") for key in range(PARTS_LIMIT + 1))),
        Transact(held=(("a", 2**63),)),
        Acquire("a", "", 1_000),
    ],
)
def test_what_others_would_not_read_is_refused_and_holds_nothing_up(action: Action) -> None:
    # An order that nobody else can read would be this peer's own for ever.
    mesh = LogMesh(4)
    elector = mesh.peers[0]
    with pytest.raises(Refused, match="64 checks"):
        elector.put(1, action)
    elector.put(2, put("a", b"1"))
    mesh.run(1, lambda: 2 in elector.done)
    assert 2 in elector.done
    assert all(each.blamed == [] for each in mesh.peers)


def storm(seed: int, n: int, liar: bool = False, outsiders: int = 0) -> None:
    """Clients ask while messages are lost and members restart; the history must be linearisable."""
    rng = random.Random(seed)
    mesh = LogMesh(n, outsiders=outsiders)
    for outsider in mesh.peers[n:]:
        outsider.submit(FollowElectorate(bundle_of(list(range(n)))))
    asked: dict[int, tuple[int, int, Transact]] = {}
    answered: dict[int, int] = {}
    mesh.passes = lambda sender, receiver: rng.random() > 0.05
    if liar:
        mesh.peers[n - 1].lies = lambda to, message: [bent(message)] if rng.random() < 0.5 else []
    for request in range(60):
        elector = rng.choice(mesh.peers)
        draw = rng.randrange(4)
        expected, value = rng.choice((None, b"%d" % rng.randrange(4))), b"%d" % rng.randrange(4)
        action = get("a") if draw == 0 else swap("a", expected, value)
        asked[request] = (elector.place, mesh.now_ns, action)
        elector.put(request, action)
        mesh.run(rng.choice((0.001, 0.003, 0.02, 0.5)))
        for each in mesh.peers:
            for number in each.done:
                answered.setdefault(number, mesh.now_ns)
        if rng.random() < 0.1:
            rng.choice(mesh.peers).restart(rng.random() < 0.5)
        if rng.random() < 0.05:
            for each in mesh.peers:
                each.restart()
    mesh.passes = lambda sender, receiver: True
    mesh.run(60)
    for each in mesh.peers:
        for number in each.done:
            answered.setdefault(number, mesh.now_ns)
    last = mesh.peers[0]
    last.put(1_000, get("a"))
    mesh.run(60, lambda: 1_000 in last.done)
    assert 1_000 in last.done, f"seed {seed}: no progress after the network is whole"
    asked[1_000], answered[1_000] = (0, mesh.now_ns, get("a")), mesh.now_ns + 1
    mesh.run(10)
    mesh.same()
    history = [
        operation_of(mesh, request, asked[request], answered.get(request, NEVER))
        for request in asked
    ]
    assert is_linearisable(history), f"seed {seed}"
    assert all(elector.blamed == [] for elector in mesh.peers)


def bent(message: msgspec.Struct) -> msgspec.Struct:
    """What a liar tells outsiders: that nothing was done, and what no key holds."""
    if not isinstance(message, messages.OrderResult):
        return message
    results = encode((Result(False, "changed", 0, (("a", b"made up", 1),)),))
    return msgspec.structs.replace(message, results=results)


def operation_of(
    mesh: LogMesh, request: int, asked: tuple[int, int, Transact], ended: int
) -> Operation:
    """A request as the checker sees it."""
    place, began, action = asked
    done = mesh.peers[place].done.get(request)
    is_write = bool(action.writes)
    expected = action.checks[0][1] if action.checks else None
    wrote = action.writes[0][1] if is_write else None
    if done is None or done.results[0].reason == "unknown":
        return Operation(began, NEVER, is_write, is_write, expected, wrote)
    (result,) = done.results
    held = result.values[0][1]
    return Operation(began, ended, is_write, is_write, expected, wrote, held, result.is_done)


@pytest.mark.parametrize("n", [1, 4, 5])
def test_histories_in_storms_are_linearisable(n: int) -> None:
    for seed in range(2):
        storm(seed, n)
        storm(seed, n, liar=n >= 4, outsiders=3)


@pytest.mark.slow
@pytest.mark.parametrize("n", [2, 4, 5, 7])
def test_histories_in_many_storms_are_linearisable(n: int) -> None:
    for seed in range(100, 108):
        storm(seed, n, liar=seed % 2 == 0 and n >= 4, outsiders=seed % 4)


def test_all_restarted_at_once_go_on() -> None:
    for after in range(1, 6):
        mesh = LogMesh(4)
        leader_of(mesh).put(1, put("a", b"1"))
        mesh.run(after * DELAY_NS / SECOND_NS)
        for elector in mesh.peers:
            elector.restart()
        mesh.peers[0].put(2, put("b", b"1"))
        mesh.run(30)
        assert 2 in mesh.peers[0].done
        mesh.same()
        assert KEYRINGS[0].peer == mesh.peers[0].keyring.peer


def test_a_request_that_nobody_else_knows_can_be_taken_back() -> None:
    mesh = LogMesh(5)
    asker = mesh.peers[0]
    for place in (3, 4):
        mesh.peers[place].is_up = False  # nobody has noticed yet
    asker.put(1, put("a", b"first"))
    asker.put(2, put("b", b"second"))
    mesh.run(15)
    assert asker.done == {}
    with pytest.raises(Refused, match="OutcomeUnknown"):
        asker.submit(TakeBack(1))
    asker.submit(TakeBack(2))
    mesh.peers[3].is_up = True
    asker.put(3, get("a"), get("b"))
    mesh.run(60, lambda: 3 in asker.done)
    # What a peer asks later is answered later: so this is certain.
    assert [result.values[0][1] for result in asker.done[3].results] == [b"first", None]
    assert 1 in asker.done
    assert 2 not in asker.done
