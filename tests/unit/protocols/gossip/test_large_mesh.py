"""Gossip among more peers than are neighbours."""

import random
from collections import Counter

import pytest

from protocols.effects import Send
from protocols.gossip.commands import Advertise, Leave
from protocols.gossip.fetching import SOURCES_LIMIT
from protocols.gossip.messages import Ack, AskRecords, MemberVersion, News, Ping, PingRequest
from protocols.gossip.parameters import FETCHED_BYTES_LIMIT, MEMBERS_LIMIT
from protocols.signals import MemberDown, NeighboursChanged
from protocols.wire import Signed
from tests.support.protocols.gossip_mesh import mesh_of, peer_id
from tests.unit.protocols.gossip.one import One, accusation, events, record, sent

NUMBERS = {peer_id(number): number for number in range(64)}


def overheard(mesh):
    """Return a list that gets the sender, the receiver and the message of all that is sent."""
    log, post = [], mesh._post  # noqa: SLF001

    def logged(peer, to, message, targets):
        log.append((peer.id, to, message))
        post(peer, to, message, targets)

    mesh._post = logged  # noqa: SLF001
    return log


def neighbours(one):
    return [NUMBERS[peer] for peer in one.gossip.overlay.neighbours()]


def answering(one, seconds, silent=()):
    """Let time pass while all but the `silent` members answer pings. Return the effects."""
    effects = []
    for _ in range(int(seconds * 20)):
        some = one.run(0.05)
        effects += some
        for it in some:
            is_ping = isinstance(it, Send) and isinstance(it.message, Ping)
            if is_ping and NUMBERS[it.to] not in silent:
                effects += one.plain(NUMBERS[it.to], Ack(it.message.nonce, 0))
    return effects


def accused_stranger(one):
    """Have three observers accuse a member that is no neighbour. Return it, and the effects."""
    distant = next(n for n in range(1, 41) if n not in neighbours(one))
    observers = [NUMBERS[peer] for peer in one.gossip.overlay.around(peer_id(distant))][:3]
    return distant, [it for n in observers for it in one.hear(n, accusation(distant, n))]


def news(number, incarnation=1):
    return News((MemberVersion(peer_id(number), incarnation, 0),))


def test_an_idle_peer_talks_to_its_neighbours_and_one_stranger_a_minute():
    mesh = mesh_of(60)
    mesh.run(5)
    log = overheard(mesh)
    mesh.run(55)
    for peer in mesh.running():
        others = {to for by, to, it in log if by == peer.id and not isinstance(it, Ack)}
        assert len(others - set(mesh.machine(peer).overlay.neighbours())) <= 2


def test_a_record_reaches_each_peer_about_once():
    mesh = mesh_of(60)
    mesh.run(5)
    log = overheard(mesh)
    mesh.submit(mesh.running()[9], Advertise("renamed", "tcp://peer:9", ()))
    mesh.run(0.5)
    assert {mesh.machine(it).record_of(peer_id(9)).name for it in mesh.running()} == {"renamed"}
    copies = Counter(to for _, to, message in log if isinstance(message, Signed))
    assert sum(copies.values()) <= 1.1 * 59


def test_a_leaving_peer_tells_its_neighbours_and_everybody_learns_of_it():
    mesh = mesh_of(40)
    leaver, log = mesh.running()[5], overheard(mesh)
    near = set(mesh.machine(leaver).overlay.neighbours())
    mesh.submit(leaver, Leave())
    assert {to for by, to, _ in log if by == leaver.id} == near
    mesh.kill(leaver)
    mesh.run_until(mesh.converged, seconds=1)


def test_a_peer_whose_neighbours_all_die_finds_the_others():
    mesh = mesh_of(50)
    for peer in mesh.machine(mesh.running()[20]).overlay.neighbours():
        mesh.kill(mesh.peers[peer])
    mesh.run_until(mesh.converged, seconds=45, step_s=1)
    deaths = [it for peer in mesh.running() for _, it in peer.events if isinstance(it, MemberDown)]
    assert all(mesh.peers[death.peer].gossip is None for death in deaths)


@pytest.mark.parametrize("side", [1, 6, 20])
def test_the_sides_of_a_long_split_find_each_other_again(side):
    mesh = mesh_of(40, seed=side)
    left = {peer.id for peer in random.Random(side).sample(mesh.running(), side)}
    mesh.cut = lambda source, target: (source.id in left) != (target.id in left)
    mesh.run(90)
    for peer in mesh.running():
        assert peer.id in left or left.isdisjoint(mesh.machine(peer).alive())
    mesh.cut = lambda source, target: False
    mesh.run_until(mesh.converged, seconds=30, step_s=1)
    mesh.check()


def test_a_distant_suspect_that_refutes_in_time_is_not_dialled():
    one = One(members=40)
    distant, effects = accused_stranger(one)
    effects += answering(one, 0.9)
    effects += one.hear(distant, record(distant, 2), link=neighbours(one)[0])
    effects += answering(one, 3)
    assert one.state(distant) == "alive"
    assert sent(effects, Ping, to=distant) == []


def test_no_accusations_kill_a_distant_member_that_answers():
    one = One(members=40)
    distant, _ = accused_stranger(one)
    assert events(answering(one, 60), MemberDown) == []
    assert one.state(distant) == "alive"


def test_a_distant_suspect_is_dead_once_its_own_pings_go_unanswered():
    one = One(members=40)
    distant, _ = accused_stranger(one)
    effects = answering(one, 2.5, silent=[distant])
    assert one.state(distant) == "suspect"
    effects += answering(one, 0.5, silent=[distant])
    assert one.state(distant) == "dead"
    assert 4 <= len(sent(effects, Ping, to=distant)) <= 5
    assert len(sent(answering(one, 50, silent=[distant]), Ping, to=distant)) <= 1


def test_a_peer_that_was_late_asks_no_helper_that_it_would_have_to_dial():
    def helpers(one):
        effects = one.run(4)
        return {it.to for it in effects if isinstance(getattr(it, "message", None), PingRequest)}

    prompt, late = One(members=60), One(members=60)
    late.run(0.01)
    late.oversleep(400)
    assert helpers(prompt) - set(prompt.gossip.overlay.neighbours())
    assert helpers(late) <= set(late.gossip.overlay.neighbours())


def test_one_report_of_neighbours_covers_a_whole_frame_of_records():
    one = One(members=40)
    (report,) = events(one.run(0.01), NeighboursChanged)
    assert report == NeighboursChanged(one.gossip.overlay.neighbours())
    restarted = neighbours(one)[0]
    one.hear(restarted, record(restarted, 2, boot=2))
    assert events(one.run(0.3), NeighboursChanged) == [NeighboursChanged((peer_id(restarted),))]


def test_a_record_is_asked_of_one_neighbour_and_then_of_the_next():
    one = One(members=20)
    first, second = neighbours(one)[:2]
    assert sent(one.plain(first, news(50)), AskRecords, to=first) == [AskRecords((peer_id(50),))]
    assert sent(one.plain(second, news(50)), AskRecords, to=second) == []
    assert len(sent(answering(one, 0.4), AskRecords, to=second)) == 1
    later = answering(one, 30)
    assert [len(sent(later, AskRecords, to=each)) for each in (first, second)] == [1, 1]


def test_a_newer_record_that_is_announced_during_a_fetch_is_fetched_next():
    one = One(members=20)
    first, second = neighbours(one)[:2]
    one.plain(first, news(50))
    one.plain(second, news(50, 2))
    assert sent(one.hear(50, record(50), link=first), AskRecords, to=second)


def test_a_false_announcement_does_not_keep_the_true_record_from_spreading():
    one = One(members=20)
    liar, honest, third = neighbours(one)[:3]
    subject = next(n for n in range(1, 21) if n not in neighbours(one))
    one.plain(liar, news(subject, 1000))
    one.plain(honest, news(subject, 2))
    assert sent(answering(one, 0.4), AskRecords, to=honest)
    effects = [*one.hear(subject, record(subject, 2), link=honest), *one.run(0.2)]
    assert sent(effects, News, to=third) == [news(subject, 2)]


def test_fetches_and_their_sources_are_bounded():
    one = One(members=20)
    invented = News(tuple(MemberVersion(peer_id(n), 1, 0) for n in range(100, 2100)))
    effects = [it for link in range(1, 21) for it in one.plain(link, invented)]
    effects += answering(one, 30)
    asked = [len(it.members) for link in range(1, 21) for it in sent(effects, AskRecords, to=link)]
    assert asked == [MEMBERS_LIMIT] * SOURCES_LIMIT


def test_a_member_is_sent_only_so_many_records_on_request_and_a_stranger_none():
    one = One(members=20)
    one.hear(2, record(2, 2, labels=("x" * 64,) * 64))
    request = AskRecords((peer_id(2),) * 2000)
    records = [it for _ in range(3) for it in sent(one.plain(1, request), Signed, to=1)]
    assert 0 <= sum(len(it.body) for it in records) - FETCHED_BYTES_LIMIT < len(records[0].body)
    assert sent(one.plain(55, AskRecords((peer_id(2),))), Signed, to=55) == []
