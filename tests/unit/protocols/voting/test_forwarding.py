"""Rolls, evidence and clocks in a mesh that forwards, where a peer has only two neighbours."""

import pytest
from msgspec.structs import replace

from protocols.effects import Emit, Send
from protocols.errors import Refused
from protocols.log_clock import READ_NS, LogClock
from protocols.machine import SECOND_NS, Now
from protocols.signals import ClocksWanted, NeighboursChanged
from protocols.voting.ballots import SLOW_OPEN_LIMIT, STRANGER_NS, Ballots
from protocols.voting.commands import AdoptElectorate, OpenBallot
from protocols.voting.events import ElectorateSettled
from protocols.voting.log import Log
from protocols.voting.messages import Question, RollKnown, RollShown
from protocols.wire import encode
from tests.support.protocols.members import up
from tests.support.protocols.ring_overlay import RingOverlay
from tests.support.protocols.voting_machines import BALLOT_MESH, LOG_MESH, LogMesh, bundle, signer
from tests.unit.protocols.voting.electorates import NOW

PEERS = [signer(index).peer for index in range(12)]


def member(index, has_roll=True):
    overlay = RingOverlay(PEERS[index], lambda: PEERS)
    made = Ballots(signer(index), BALLOT_MESH, 1, overlay)
    if has_roll:
        made.submit(AdoptElectorate(bundle(4)), NOW)
    others = [peer for peer in PEERS if peer != PEERS[index]]
    greeted = [to for peer in others for to in shown_to(made.submit(up(peer), NOW))]
    return made, overlay, greeted


def shown_to(effects):
    return {it.to for it in effects if isinstance(it, Send) and isinstance(it.message, RollShown)}


def later(ns):
    return replace(NOW, monotonic_ns=NOW.monotonic_ns + ns)


def test_an_elector_greets_only_the_electors_and_any_other_peer_greets_nobody():
    assert set(member(0)[2]) == set(PEERS[1:4])
    assert not member(7)[2]


def test_a_roll_is_repeated_to_a_neighbour_until_it_confirms_or_is_none_any_more():
    made, *_ = member(7)
    first, second, third = PEERS[8:11]
    assert shown_to(made.submit(NeighboursChanged((first, second, third)), NOW)) == {*PEERS[8:11]}
    made.receive(first, first, RollKnown(1), NOW)
    made.submit(NeighboursChanged((), (second,)), NOW)
    assert shown_to(made.wake(later(SECOND_NS))) == {third}


def test_a_peer_passes_its_first_roll_and_each_settled_one_on_to_its_neighbours():
    made, overlay, _ = member(7, has_roll=False)
    first = made.receive(PEERS[0], PEERS[0], RollShown(bundle(4)), NOW)
    assert shown_to(first) == set(overlay.neighbours())
    assert not shown_to(made.receive(PEERS[0], PEERS[0], RollShown(bundle(5, 2)), NOW))
    assert shown_to(made.submit(ElectorateSettled(bundle(5, 2)), NOW)) == set(overlay.neighbours())


def test_a_stranger_shows_the_roll_that_all_neighbours_withhold():
    (cut_off, overlay, _), (stranger, *_) = member(7, has_roll=False), member(9)
    overlay.stranger = PEERS[9]
    cut_off.submit(NeighboursChanged(overlay.neighbours()), NOW)
    assert cut_off.deadline() == NOW.monotonic_ns + STRANGER_NS
    (asked,) = cut_off.wake(later(STRANGER_NS))
    assert asked.to == PEERS[9]
    assert shown_to(stranger.receive(PEERS[7], PEERS[7], asked.message, NOW)) == {PEERS[7]}


def test_electors_read_each_others_clocks_although_they_are_no_neighbours():
    peer = LogMesh(4).peers[0]
    me = peer.keyring.peer
    clock = LogClock(me, lambda _: None, lambda now: now, list, RingOverlay(me, list))
    log = Log(peer.keyring, peer.credential, LOG_MESH, 0, clock)
    log.restore(list(peer.machine.snapshot()), NOW)
    log.submit(NeighboursChanged(()), NOW)
    for turn in (1, 2):
        events = [it.event for it in log.wake(later(turn * READ_NS)) if isinstance(it, Emit)]
        (wanted,) = [event for event in events if isinstance(event, ClocksWanted)]
        assert len(set(wanted.peers) - {me}) == 3


def ask(opener, number):
    effects = opener.submit(OpenBallot(number, "review", "1", encode(number)), NOW)
    return next(it.message for it in effects if isinstance(it, Send))


def begins(elector, link, question):
    return bool(elector.receive(PEERS[link], PEERS[link], question, NOW))


def test_a_slow_elector_begins_few_ballots_but_joins_those_that_another_has_begun():
    (elector, overlay, _), (opener, *_) = member(0), member(9)
    *first, shown, later = (ask(opener, number) for number in range(SLOW_OPEN_LIMIT + 2))
    overlay.patience_ns = 5 * SECOND_NS
    assert all(begins(elector, 9, question) for question in first)
    assert not begins(elector, 9, shown)
    assert begins(elector, 1, shown)
    with pytest.raises(Refused, match="Busy"):
        ask(elector, 1)
    assert not begins(elector, 9, later)
    overlay.patience_ns = 0
    assert begins(elector, 9, later)


@pytest.mark.parametrize(("patience_s", "most"), [(0, 4), (2, 2)])
def test_a_slow_opener_repeats_its_question_to_the_electors_in_turn(patience_s, most):
    opener, overlay, _ = member(9)
    overlay.patience_ns = patience_s * SECOND_NS
    ask(opener, 1)
    rounds = []
    for _ in range(3):
        effects = opener.wake(Now(opener.deadline(), NOW.wall_ns))
        rounds.append([it.to for it in effects if isinstance(it.message, Question)])
    assert max(map(len, rounds)) == most
    assert {to for each in rounds for to in each} == set(PEERS[:4])
