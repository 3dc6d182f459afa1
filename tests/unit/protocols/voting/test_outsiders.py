"""Peers that are no electors have things put in order, whatever f electors say came of them."""

import msgspec
import pytest

from protocols.credentials import CHAIN_LIMIT
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.outbox import Outbox
from protocols.quorum import tolerated
from protocols.voting import orders
from protocols.voting.blocks import (
    GENESIS,
    ORDER_LIMIT,
    Block,
    Order,
    SignedOrder,
    decode_block,
    sign_order,
)
from protocols.voting.chain import Applied, Chain
from protocols.voting.commands import AskLease, FollowElectorate
from protocols.voting.electorate import Roll
from protocols.voting.events import LeaseAnswered
from protocols.voting.ledger import (
    KEY_LIMIT,
    PARTS_LIMIT,
    VALUE_LIMIT,
    Acquire,
    Action,
    HeldLease,
    Result,
    Transact,
)
from protocols.voting.messages import RESULTS_LIMIT, OrderResult, OrderSent
from protocols.voting.orders import OrderPool, OrderReplies, digest_of_order
from protocols.wire import encode
from simulations.world.keyrings import simulated_keyrings
from tests.support.protocols.voting_machines import (
    DELAY_NS,
    KEYRINGS,
    LOG_MESH,
    LogMesh,
    LogPeer,
    admit,
    bundle_of,
    get,
    put,
    swap,
)


def mesh_with_outsiders(n: int = 4, count: int = 1) -> tuple[LogMesh, list[LogPeer]]:
    """Electors, and peers that are none but have heard who they are."""
    mesh = LogMesh(n, outsiders=count)
    for outsider in mesh.peers[n:]:
        outsider.submit(FollowElectorate(bundle_of(list(range(n)))))
    return mesh, mesh.peers[n:]


def result(elector: LogPeer, request: int) -> Result:
    """What came of a request of one action."""
    (found,) = elector.done[request].results
    return found


@pytest.mark.parametrize(("n", "delays"), [(1, 2), (4, 5), (7, 5)])
def test_an_order_takes_two_delays_more_than_at_the_leader(n: int, delays: int) -> None:
    mesh, (outsider,) = mesh_with_outsiders(n)
    begun = mesh.now_ns
    outsider.put(1, swap("a", None, b"1"))
    mesh.run(1, lambda: 1 in outsider.done)
    assert (mesh.now_ns - begun) // DELAY_NS == delays
    assert result(outsider, 1).is_done
    mesh.run(1)
    assert mesh.same() == 1
    assert all(elector.blamed == [] for elector in mesh.peers)


def test_one_of_many_outsiders_and_electors_that_swap_at_once_wins() -> None:
    mesh, _ = mesh_with_outsiders(4, 20)
    for place, elector in enumerate(mesh.peers):
        elector.put(place, swap("a", None, b"%d" % place))
    mesh.run(5)
    won = [place for place, each in enumerate(mesh.peers) if result(each, place).is_done]
    assert len(won) == 1
    for place, elector in enumerate(mesh.peers):
        elector.put(100 + place, get("a"))
    mesh.run(5)
    held = {result(elector, 100 + place).values[0][1] for place, elector in enumerate(mesh.peers)}
    assert held == {b"%d" % won[0]}


@pytest.mark.parametrize("n", [4, 7])
def test_what_f_electors_make_up_is_not_believed(n: int) -> None:
    mesh, (outsider,) = mesh_with_outsiders(n)
    made_up = encode((Result(True, "", 9, (("a", b"made up", 9),)),))

    def lie(to: bytes, message: msgspec.Struct) -> list[msgspec.Struct]:
        if isinstance(message, OrderSent | OrderResult) and to == outsider.keyring.peer:
            return []
        return [message]

    for place in range(tolerated(n)):
        mesh.peers[place].lies = lie
    outsider.put(1, get("a"))
    order = outsider.machine._orders._own  # noqa: SLF001  # what liars hear
    assert order is not None
    told = OrderResult(digest_of_order(order.order), order.order.number, 1, 1, made_up)
    for place in range(tolerated(n)):
        outsider.do(outsider.machine.receive, *(KEYRINGS[place].peer,) * 2, told)
    assert outsider.done == {}
    mesh.run(1)
    assert result(outsider, 1).values == (("a", None, 0),)


def test_an_answer_that_was_lost_is_given_again_and_nothing_done_twice() -> None:
    mesh, (outsider,) = mesh_with_outsiders()
    mesh.passes = lambda sender, receiver: receiver is not outsider
    outsider.put(1, put("a", b"1"))
    mesh.run(2.5)
    assert mesh.same() == 1
    assert outsider.done == {}
    mesh.passes = lambda sender, receiver: True
    for elector in mesh.peers[:4]:
        elector.restart()  # they know it from the blocks on their disks
    mesh.run(2)
    assert result(outsider, 1).is_done
    assert mesh.same() == 1, "applied once"


def test_where_all_have_forgotten_what_came_of_it_the_outsider_is_told_so() -> None:
    mesh, (outsider,) = mesh_with_outsiders()
    mesh.passes = lambda sender, receiver: receiver is not outsider
    outsider.put(1, put("a", b"1"))
    mesh.run(0.5)
    for elector in mesh.peers[:4]:
        elector.restart(is_compacted=True)
    mesh.passes = lambda sender, receiver: True
    mesh.run(2)
    assert result(outsider, 1).reason == "unknown"
    outsider.put(2, get("a"))
    mesh.run(1)
    assert result(outsider, 2).values[0][1] == b"1"


def test_an_outsider_on_an_older_copy_of_its_disk_is_told_unknown_once_at_most() -> None:
    mesh, (outsider,) = mesh_with_outsiders()
    copy = list(outsider.disk)
    for _ in range(5):
        outsider.restart()
    outsider.put(1, put("a", b"1"))
    mesh.run(1)
    outsider.boot = 0
    outsider.put_back(copy)
    for request in (2, 3):
        outsider.put(request, put("a", b"%d" % request))
        mesh.run(2)
    assert result(outsider, 2).reason == "unknown"
    assert result(outsider, 3).is_done
    assert mesh.same() == 2, "the second was not applied"


def test_an_order_that_one_elector_alone_was_told_is_passed_on_before_a_view_ends() -> None:
    mesh, (outsider,) = mesh_with_outsiders()
    for told in mesh.peers[:4]:
        mesh.passes = lambda sender, receiver: sender is not outsider or receiver is told  # noqa: B023
        request = told.place
        before = mesh.same()
        outsider.put(request, put("a", b"1"))
        mesh.run(0.2)
        assert mesh.same() == before + 1
        mesh.passes = lambda sender, receiver: True
        mesh.run(2, lambda: request in outsider.done)  # noqa: B023
        assert result(outsider, request).is_done


def test_what_outsiders_may_not_ask_is_refused_and_no_elector_settles_it() -> None:
    mesh, (outsider,) = mesh_with_outsiders()
    lease = Acquire("tasks/k", "me", 1_000)
    keys = tuple(str(number) for number in range(PARTS_LIMIT))
    many = (Transact(reads=keys), get("a"))
    asked: list[tuple[tuple[Action, ...], str]] = [((lease,), "Reserved"), (many, "TooLarge")]
    for request, (actions, kind) in enumerate(asked):
        with pytest.raises(Refused, match=kind):
            outsider.put(request, *actions)
        sent = OrderSent(sign_order(outsider.keyring, 1, actions, outsider.credential))
        for elector in mesh.peers[:4]:
            elector.hear(outsider.keyring.peer, sent)
        mesh.run(3)
        assert mesh.same() == 0
    with pytest.raises(Refused, match="Reserved"):
        mesh.peers[0].put(9, lease)
    mesh.peers[0].put(10, *many)  # an elector reads its own copy
    mesh.run(1)
    assert len(mesh.peers[0].done[10].results) == 2
    block = decode_block(mesh.blocks[1])
    assert block is not None
    bad = msgspec.structs.replace(
        block, height=2, parent=mesh.peers[1].machine.head, time_ms=block.time_ms + 1,
        orders=(sign_order(outsider.keyring, 1, (lease,), outsider.credential),),
    )  # fmt: skip
    asked_well = sign_order(outsider.keyring, 1, (get("a"),), outsider.credential)
    good = msgspec.structs.replace(bad, orders=(asked_well,))
    elector = mesh.peers[1]
    assert elector.machine.accepts(1, encode(bad), b"", 0, elector.now()) is False
    assert elector.machine.accepts(1, encode(good), b"", 0, elector.now()) is True


def test_sixteen_kilobytes_fit_beside_the_longest_credential() -> None:
    mesh, (outsider,) = mesh_with_outsiders()
    big = Transact(writes=(("a", bytes(8_000)), ("b", bytes(8_050))))
    outsider.put(1, big)
    mesh.run(1)
    assert result(outsider, 1).is_done
    longest = sign_order(outsider.keyring, 2**62, (big,), bytes(CHAIN_LIMIT))
    assert len(longest.body) + orders.REQUEST_LIMIT - len(encode((big,))) <= ORDER_LIMIT


def test_no_elector_can_make_submitters_up() -> None:
    """The ledger remembers each for good: so only those that were ever admitted to the mesh."""
    mesh, (outsider,) = mesh_with_outsiders()
    stranger, judge = MAKE(b"s" * 32, LOG_MESH), mesh.peers[1]
    now = judge.now()
    shown = {
        admit(stranger.peer): True,
        b"": False,
        b"no chain": False,
        admit(outsider.keyring.peer): False,
        admit(stranger.peer, issuer=KEYRINGS[2]): False,
    }
    for credential, is_good in shown.items():
        order = sign_order(stranger, 1, (get("a"),), credential)
        block = Block(1, GENESIS, now.wall_ns // MILLISECOND_NS, b"", (order,))
        assert judge.machine.accepts(1, encode(block), b"", 0, now) is is_good
        if not is_good:
            told = OrderSent(order)
            for link in (stranger.peer, KEYRINGS[2].peer):
                judge.hear(link, told)
            assert judge.machine.instance is None, "it has nothing to settle"
    outsider.put(1, get("a"))
    mesh.run(1)
    assert result(outsider, 1).is_done


def test_an_elector_that_is_replaced_and_an_outsider_that_follows_it_go_on() -> None:
    mesh, (outsider,) = mesh_with_outsiders()
    mesh.passes = lambda sender, receiver: False
    mesh.peers[3].put(1, put("a", b"3"))
    outsider.put(2, put("b", b"4"))
    mesh.passes = lambda sender, receiver: True
    later = bundle_of([0, 1, 2, 4], epoch=2)
    for elector in mesh.peers:
        elector.submit(FollowElectorate(later))
    mesh.run(10)
    assert result(mesh.peers[3], 1).is_done
    assert result(outsider, 2).is_done
    mesh.peers[3].put(3, get("b"))
    outsider.put(4, get("a"))
    mesh.run(3)
    assert result(mesh.peers[3], 3).values[0][1] == b"4"
    assert result(outsider, 4).values[0][1] == b"3"


def test_an_elector_that_was_removed_while_it_was_away_asks_the_new_ones() -> None:
    mesh, _ = mesh_with_outsiders()
    away = mesh.peers[3]
    mesh.passes = lambda sender, receiver: away not in (sender, receiver)
    later = bundle_of([0, 1, 2, 4], epoch=2)
    for elector in mesh.peers:
        if elector is not away:
            elector.submit(FollowElectorate(later))
    mesh.run(10)
    mesh.peers[0].put(1, put("a", b"1"))
    mesh.run(1)
    mesh.passes = lambda sender, receiver: True
    away.restart()  # it waits to be told what it signed, and nobody tells one that is no elector
    away.submit(FollowElectorate(later))
    away.put(2, get("a"))
    lease = Acquire("tasks/k", f"{away.keyring.peer.hex()}/1", 10_000)
    away.submit(AskLease(3, lease))
    mesh.run(2)
    assert result(away, 2).values[0][1] == b"1"
    (granted,) = (each for each in away.events if isinstance(each, LeaseAnswered))
    assert granted.is_done


def test_what_an_elector_wanted_for_itself_ends_when_it_is_removed() -> None:
    mesh, _ = mesh_with_outsiders()
    removed = mesh.peers[3]
    mesh.passes = lambda sender, receiver: False
    for request in (1, 2):
        lease = Acquire(f"tasks/{request}", f"{removed.keyring.peer.hex()}/1", 10_000)
        removed.submit(AskLease(request, lease))
    mesh.passes = lambda sender, receiver: True
    removed.submit(FollowElectorate(bundle_of([0, 1, 2, 4], epoch=2)))
    told = [each for each in removed.events if isinstance(each, LeaseAnswered)]
    assert [(each.request, each.reason) for each in told] == [(1, "busy"), (2, "busy")]
    removed.put(3, get("a"))
    mesh.run(2)
    assert 3 in removed.done


MAKE = simulated_keyrings(b"office")
ROLL = Roll(LOG_MESH, 1, tuple(each.peer for each in KEYRINGS[:4]))
NOW = Now(SECOND_NS, SECOND_NS)
OUTSIDERS = orders.OUTSIDERS_LIMIT


def order_of(number: int, *actions: Action) -> tuple[bytes, SignedOrder]:
    """An order of another outsider each."""
    keyring = MAKE(number.to_bytes(32, "big"), LOG_MESH)
    return keyring.peer, sign_order(keyring, 1, actions or (get("a"),), admit(keyring.peer))


def test_what_waits_for_outsiders_has_a_limit_and_no_elector_can_fill_it() -> None:
    out = Outbox()
    pool = OrderPool(KEYRINGS[0], Chain(KEYRINGS[0], LOG_MESH), out)
    liar = KEYRINGS[1].peer
    heard = [order_of(number) for number in range(1_000, 1_000 + OUTSIDERS + 10)]
    for _, signed in heard[:100]:
        pool.hear(liar, signed, ROLL, NOW)
    passed = [who for who, _ in heard if who in pool._orders]  # noqa: SLF001
    assert len(passed) == orders.PASSED_LIMIT
    for who, signed in heard:
        pool.hear(who, signed, ROLL, NOW)
    pool.check()
    assert sum(pool.is_from(who) for who, _ in heard) == OUTSIDERS
    stranger = heard[0][0]
    pool.hear(stranger, order_of(5)[1], ROLL, NOW)
    assert order_of(5)[0] not in pool._orders, "no elector's word"  # noqa: SLF001
    pool.pass_on(ROLL, Now(SECOND_NS + 200 * MILLISECOND_NS, 0))
    assert len(out.take()) == 3 * OUTSIDERS


def test_outsiders_and_electors_cannot_keep_each_other_out_of_blocks() -> None:
    pool = OrderPool(KEYRINGS[0], Chain(KEYRINGS[0], LOG_MESH), Outbox())
    big = put("a", bytes(8_000))
    for number in range(10):
        who, signed = order_of(number, big, get("a"))
        pool.hear(who, signed, ROLL, NOW)
    for keyring in KEYRINGS[1:4]:
        pool.hear(keyring.peer, sign_order(keyring, 1, (big, big, get("a"))), ROLL, NOW)
    firsts = []
    for height in (1, 2):
        orders = pool.for_block(ROLL, height)
        firsts.append(orders[0] == order_of(0, big, get("a"))[1])
    assert firsts == [True, False]


def test_the_longest_answer_fits_and_what_is_kept_of_them_has_a_limit() -> None:
    key, value = "k" * KEY_LIMIT, bytes(VALUE_LIMIT)
    reads = Result(True, "changed", 2**62, ((key, value, 2**62),), HeldLease(key, 2**62, 2**62))
    results = (reads,) * PARTS_LIMIT
    assert len(encode(results)) <= RESULTS_LIMIT
    kept = OrderReplies(OrderPool(KEYRINGS[0], Chain(KEYRINGS[0], LOG_MESH), Outbox()), Outbox())
    for number in range(orders.KEPT_LIMIT + 50):
        order = msgspec.msgpack.decode(order_of(number)[1].body, type=Order)
        few = results if number < 30 else (Result(True),)
        kept.applied(Applied(1, 1, (order,), (few,), b""), ROLL)
        kept.check()
    assert len(kept._kept) == orders.KEPT_LIMIT  # noqa: SLF001
