"""The lots of panels: who may take part, when one is drawn, and what liars can make of it."""

import hashlib
import itertools
import random
from collections import Counter
from collections.abc import Callable

import msgspec
import pytest

from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS
from protocols.quorum import quorum, tolerated
from protocols.voting import panels
from protocols.voting.blocks import ACTIONS_LIMIT, CLOCK_SLACK_MS, Order, decode_block
from protocols.voting.commands import FollowElectorate
from protocols.voting.drawing import LOT_DOMAIN
from protocols.voting.events import LotDrawn, LotWanted
from protocols.voting.ledger import Ledger, Transact
from protocols.voting.messages import LogProposal, OrderSent
from protocols.voting.panels import Lots, Pledge, Reveal, hash_of_secret, lot_of, panel_of
from protocols.wire import encode
from simulations.models.lots import LotsModel
from tests.support.protocols.voting_machines import DELAY_NS, LogMesh, LogPeer, bundle_of

BALLOT = b"b" * 32
NAMES = [bytes([place]) * 32 for place in range(31)]


def secret_of(place: int, ballot: bytes = BALLOT) -> bytes:
    return hashlib.sha256(bytes([place]) + ballot).digest()


def pledge(made: Lots, place: int, time_ms: int = 0, n: int = 4, ballot: bytes = BALLOT) -> str:
    action = Pledge(ballot, 1, hash_of_secret(secret_of(place, ballot)))
    return made.apply(NAMES[place], action, time_ms, n)


def reveal(made: Lots, place: int, time_ms: int = 0, n: int = 4, ballot: bytes = BALLOT) -> str:
    return made.apply(NAMES[place], Reveal(ballot, (secret_of(place, ballot),)), time_ms, n)


def wait(made: Lots, place: int, *heard: int, n: int = 4) -> None:
    """It has waited for long enough, and tells what it has heard."""
    told = tuple(secret_of(each) for each in heard)
    made.apply(NAMES[place], Reveal(BALLOT, told, has_waited=True), 0, n)


@pytest.mark.parametrize("n", range(2, 32))
def test_the_first_quorum_that_pledges_makes_the_lot(n: int) -> None:
    made = Lots()
    for place in reversed(range(n)):
        is_early = n - place <= quorum(n)
        assert pledge(made, place, n=n) == ("" if is_early else "late")
    for place in range(n):
        assert made.drawn == {}
        reveal(made, place, n=n)
    secrets = [secret_of(place) for place in range(n - quorum(n), n)]
    assert made.drawn == {BALLOT: lot_of(BALLOT, secrets)}
    assert pledge(made, 0, n=n) == "late"


def test_nobody_tells_before_all_have_pledged_or_tells_another_secret_than_it_pledged() -> None:
    made = Lots()
    pledge(made, 0)
    assert pledge(made, 0) == "late"
    assert reveal(made, 0) == "late"
    pledge(made, 1)
    pledge(made, 2)
    reveal(made, 0)
    made.apply(NAMES[1], Reveal(BALLOT, (bytes(32),)), 0, 4)
    assert [bool(each.told) for each in made.drawing[BALLOT].pledged] == [True, False, False]


def test_a_secret_that_is_kept_back_is_waited_for_until_a_quorum_has_enough() -> None:
    made = Lots()
    for place in range(3):
        pledge(made, place)
    reveal(made, 0)
    for place in (0, 0, 1, 3):
        wait(made, place)
    assert made.drawn == {}, "f + 1 are needed, so that one is honest"
    reveal(made, 1)
    assert made.drawn == {BALLOT: lot_of(BALLOT, [secret_of(0), secret_of(1)])}


@pytest.mark.parametrize("n", [4, 7, 31])
def test_a_secret_counts_if_one_elector_has_heard_it(n: int) -> None:
    made = Lots()
    for place in range(quorum(n)):
        pledge(made, place, n=n)
    for place in range(tolerated(n) + 1):
        reveal(made, place, 59_999, n=n)
    for place in range(1, quorum(n)):
        wait(made, place, n=n)
        assert made.drawn == {}
    wait(made, quorum(n), quorum(n) - 1, n=n)
    told = [*range(tolerated(n) + 1), quorum(n) - 1]
    assert made.drawn == {BALLOT: lot_of(BALLOT, map(secret_of, told))}


def test_lots_begin_anew_with_other_electors() -> None:
    """Else one that lied before and one that lies today could tell the only secrets."""
    made = Lots()
    made.begin(0, 1)
    for place in range(3):
        pledge(made, place)
    made.begin(1, 1)
    assert BALLOT in made.drawing
    made.begin(2, 2)
    assert made.drawing == {}


def test_secrets_have_their_time_from_the_last_pledge_on() -> None:
    """Who pledges early for what it asks later could else have the lot begin anew."""
    made = Lots()
    pledge(made, 3, 0)
    for place in (0, 1):
        pledge(made, place, panels.DRAWING_MS - 1)
    made.begin(2 * panels.DRAWING_MS - 2, 0)
    assert BALLOT in made.drawing
    made.begin(2 * panels.DRAWING_MS - 1, 0)
    assert BALLOT not in made.drawing


def test_what_is_drawn_and_remembered_has_limits() -> None:
    made = Lots()
    others = [number.to_bytes(32, "big") for number in range(panels.DRAWN_LIMIT + 5)]
    for ballot in others[: panels.DRAWING_LIMIT]:
        pledge(made, 2, ballot=ballot)
        pledge(made, 3, ballot=ballot)
    assert pledge(made, 1) == "full"
    made.begin(panels.DRAWING_MS, 0)
    assert pledge(made, 1) == ""
    assert len(made.drawing) == 1, "the others are given up"
    for ballot in others:
        for act in (pledge, reveal):
            for place in range(3):
                act(made, place, ballot=ballot)
        made.check()
    assert len(made.drawn) == panels.DRAWN_LIMIT


def test_liars_that_begin_lots_without_end_push_out_only_their_own() -> None:
    """Ten of 31, with all that their orders hold, before the eleventh honest one has pledged."""
    made, n = Lots(), 31
    numbers = itertools.count()
    for honest in range(tolerated(n) + 1):
        assert pledge(made, honest, n=n) == ""
        for liar in range(21, 31):
            for _ in range(ACTIONS_LIMIT):
                assert pledge(made, liar, n=n, ballot=next(numbers).to_bytes(32, "big")) == ""
        made.check()
    assert len(made.drawing[BALLOT].pledged) == tolerated(n) + 1


def test_a_second_reading_of_the_rules_draws_the_same_lots() -> None:
    drawn = 0
    for seed in range(60):
        rng = random.Random(seed)
        made, model, n = Lots(), LotsModel(), rng.randrange(1, 8)
        time_ms, epoch = 0, 1
        for _ in range(60):
            time_ms += rng.choice((1, 50, 5_000, 20_000))
            if rng.random() < 0.05:
                epoch, n = epoch + 1, rng.randrange(1, 8)
            made.begin(time_ms, epoch)
            model.begin(time_ms, epoch)
            for _ in range(rng.randrange(1, 8)):
                ballot = bytes([rng.randrange(3)]) * 32
                who, heard = rng.randrange(n), rng.sample(range(n), rng.randrange(n + 1))
                action = rng.choice(
                    (
                        Pledge(ballot, 0, hash_of_secret(secret_of(who, ballot))),
                        Reveal(ballot, (secret_of(who, ballot),)),
                        Reveal(ballot, tuple(secret_of(each, ballot) for each in heard), True),
                    )
                )
                made.apply(NAMES[who], action, time_ms, n)
                model.take(NAMES[who], action, n)
        assert made.drawn == model.lots
        drawn += len(made.drawn)
    assert drawn > 60


def test_a_ledger_comes_back_with_its_lots() -> None:
    ledger = Ledger()
    for place in range(3):
        pledge(ledger.lots, place)
    reveal(ledger.lots, 0)
    other = Ledger()
    other.restore(ledger.state())
    assert other.lots.state() == ledger.lots.state()
    reveal(other.lots, 1)
    assert other.state() != ledger.state()


# Whole logs.


def want(mesh: LogMesh, ballot: bytes = BALLOT) -> None:
    """All electors have a question that asks for a panel."""
    for elector in mesh.peers[: mesh.n]:
        if elector.is_up:
            elector.submit(LotWanted(ballot, 60_000))


def lots_at(elector: LogPeer) -> dict[bytes, bytes]:
    return {each.ballot: each.lot for each in elector.events if isinstance(each, LotDrawn)}


@pytest.mark.parametrize("n", [2, 4, 7])
def test_all_electors_have_the_same_lot_after_a_few_delays(n: int) -> None:
    mesh = LogMesh(n)
    begun = mesh.now_ns
    want(mesh)
    mesh.run(5, lambda: all(lots_at(elector) for elector in mesh.peers))
    assert (mesh.now_ns - begun) // DELAY_NS <= 12
    found = {lots_at(elector)[BALLOT] for elector in mesh.peers}
    assert len(found) == 1
    mesh.run(5)
    assert mesh.same() <= 4
    assert all(elector.machine.deadline() is None for elector in mesh.peers)


def keeps_back(to: bytes, message: msgspec.Struct) -> list[msgspec.Struct]:
    """Tells no secret."""
    return [] if isinstance(message, OrderSent) and b"reveal" in message.order.body else [message]


def test_an_elector_that_withholds_its_secret_costs_a_second_and_a_dead_one_nothing() -> None:
    mesh = LogMesh(4)
    mesh.down(0)
    want(mesh)
    mesh.run(0.1)
    assert all(lots_at(elector) for elector in mesh.peers[1:])
    mesh = LogMesh(4)

    mesh.peers[3].lies = keeps_back
    for number in range(8):  # in some it is one of the quorum that pledges first
        want(mesh, bytes([number]) * 32)
    mesh.run(0.5)
    some = [len(lots_at(elector)) for elector in mesh.peers[:3]]
    mesh.run(10)
    assert [len(lots_at(elector)) for elector in mesh.peers] == [8] * 4
    assert some[0] < 8
    assert all(lots_at(elector) == lots_at(mesh.peers[0]) for elector in mesh.peers)


def leaves_out(victim: LogPeer) -> Callable[[bytes, msgspec.Struct], list[msgspec.Struct]]:
    """Leads without what another has told, and as late as clocks allow."""

    def lie(to: bytes, message: msgspec.Struct) -> list[msgspec.Struct]:
        if not isinstance(message, LogProposal):
            return [message]
        block = decode_block(message.payload)
        assert block is not None
        kept = tuple(
            each for each in block.orders
            if b"reveal" not in each.body or victim.keyring.peer not in each.body
        )  # fmt: skip
        if kept == block.orders:
            return [message]
        time_ms = block.time_ms + CLOCK_SLACK_MS
        bent = encode(msgspec.structs.replace(block, orders=kept, time_ms=time_ms))
        return [msgspec.structs.replace(message, payload=bent)] if kept else []

    return lie


@pytest.mark.parametrize("liars", [(3,), (0, 1, 2, 3)])
def test_who_leads_cannot_choose_among_the_secrets_of_others(liars: tuple[int, ...]) -> None:
    """Even if all leaders leave one out, those that have heard its secret tell it."""
    mesh = LogMesh(4)
    for place in liars:
        mesh.peers[place].lies = leaves_out(mesh.peers[0])
    for number in range(30):
        want(mesh, bytes([number]) * 32)
        mesh.run(5)
    drawn = lots_at(mesh.peers[0])
    assert len(drawn) == 30
    pledges = pledges_of(mesh)
    for ballot, lot in drawn.items():
        secrets = [
            secret_under(elector.keyring, ballot, pledges[ballot])
            for elector in sorted(mesh.peers, key=lambda each: each.keyring.peer)
            if elector.keyring.peer in pledges[ballot]
        ]
        assert lot == lot_of(ballot, secrets)


def test_a_question_that_is_shown_to_a_few_gives_no_second_look_at_their_secrets() -> None:
    """Its drawing could else never end, and begin anew each minute until a panel suits the liar."""
    mesh = LogMesh(4)
    liar = mesh.peers[3]
    leads = leaves_out(liar)
    liar.lies = lambda to, message: [
        bent for each in keeps_back(to, message) for bent in leads(to, each)
    ]
    for place in (3, 0, 1):
        elector = mesh.peers[place]
        elector.submit(LotWanted(BALLOT, 600_000))
    mesh.run(5)
    assert lots_at(mesh.peers[0])
    assert liar.keyring.peer in pledges_of(mesh)[BALLOT]


def test_lots_of_ballots_that_ended_at_once_leave_room_for_others() -> None:
    mesh = LogMesh(4)
    for number in range(panels.DRAWING_LIMIT):
        for elector in mesh.peers[:2]:
            elector.submit(LotWanted(number.to_bytes(32, "big"), 2))
        mesh.run(0.01)
    want(mesh)
    mesh.run(1)
    assert all(BALLOT in lots_at(elector) for elector in mesh.peers)


def pledges_of(mesh: LogMesh) -> dict[bytes, dict[bytes, int]]:
    """The numbers under which the first three electors have pledged secrets, by ballot."""
    found: dict[bytes, dict[bytes, int]] = {}
    for height in sorted(mesh.blocks):
        block = decode_block(mesh.blocks[height])
        assert block is not None
        for signed in block.orders:
            order = msgspec.msgpack.decode(signed.body, type=Order)
            for action in order.actions:
                if isinstance(action, Pledge):
                    of = found.setdefault(action.ballot, {})
                    if len(of) < 3:
                        of.setdefault(order.submitter, action.nonce)
    return found


def secret_under(keyring: Keyring, ballot: bytes, pledges: dict[bytes, int]) -> bytes:
    signed = keyring.sign(LOT_DOMAIN, encode((ballot, pledges[keyring.peer])))
    return hashlib.sha256(signed).digest()


def test_a_log_that_stands_still_is_asked_once_for_each_lot() -> None:
    mesh = LogMesh(4)
    mesh.passes = lambda sender, receiver: False
    elector = mesh.peers[0]
    for number in range(64):
        elector.submit(LotWanted(bytes([number]) * 32, 600_000))
    mesh.run(60)
    for number in range(900):
        elector.put(number, Transact())
    mesh.passes = lambda sender, receiver: True
    mesh.run(60, lambda: len(elector.done) == 900)
    assert len(elector.done) == 900


def test_a_draw_goes_on_after_all_electors_have_restarted() -> None:
    for milliseconds in range(1, 12):
        mesh = LogMesh(4)
        want(mesh)
        mesh.run(milliseconds * MILLISECOND_NS / 1e9)
        for elector in mesh.peers:
            elector.restart(is_compacted=elector.place % 2 == 0)
        want(mesh)
        mesh.run(10)
        assert len({lots_at(elector)[BALLOT] for elector in mesh.peers}) == 1


def test_lots_are_drawn_though_one_of_the_electors_is_replaced_meanwhile() -> None:
    """By those that have the question, and are electors still."""
    for milliseconds in range(12):
        mesh = LogMesh(4, outsiders=1)
        want(mesh)
        mesh.run(milliseconds * MILLISECOND_NS / 1e9)
        for elector in mesh.peers:
            elector.submit(FollowElectorate(bundle_of([0, 1, 2, 4], epoch=2)))
        mesh.run(10)
        assert len({lots_at(elector)[BALLOT] for elector in mesh.peers[:3]}) == 1


# What an opener and liars can do.


@pytest.mark.parametrize("n", [4, 7, 10])
def test_an_opener_that_tries_many_numbers_has_no_better_panel_than_chance(n: int) -> None:
    """It knows all that is known before the pledges stand: its friends' secrets, too."""
    friends = set(range(tolerated(n)))
    size = n - 2 * tolerated(n)

    def score(lot: bytes) -> int:
        return len(friends & set(panel_of(lot, n, size)))

    got, rounds = Counter[bool](), 400
    for each in range(rounds):
        tried = [hashlib.sha256(b"%d %d" % (each, number)).digest() for number in range(40)]
        known = [secret_of(place, BALLOT) for place in friends]
        best = max(tried, key=lambda ballot: score(lot_of(ballot, known)))
        told = [
            *known,
            *(hashlib.sha256(b"%d" % p + best).digest() for p in range(n)[len(friends) :]),
        ]
        got[score(lot_of(best, told)) == min(len(friends), size)] += 1
    chance = sum(
        friends <= set(panel) if len(friends) <= size else set(panel) <= friends
        for panel in itertools.combinations(range(n), size)
    ) / len(list(itertools.combinations(range(n), size)))
    assert abs(got[True] / rounds - chance) < 0.09
