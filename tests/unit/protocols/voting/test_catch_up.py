"""Who was away while others became electors: it learns who, and gets the log where it needs it."""

import contextlib
import random
from collections.abc import Callable, Sequence

import msgspec
import pytest

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.quorum import quorum
from protocols.voting.blocks import decode_block
from protocols.voting.commands import FollowElectorate
from protocols.voting.electorate import make_bundle, make_recovery, open_bundle
from protocols.voting.events import DiskFoundOld, ElectorateSettled
from protocols.voting.messages import LogBlock
from protocols.voting.records import BlockRecord
from protocols.voting.votes import FINALISE
from tests.support.protocols.members import up
from tests.support.protocols.voting_machines import (
    DELAY_NS,
    KEYRINGS,
    LOG_MESH,
    LOG_ROOT,
    LogMesh,
    LogPeer,
    bundle_of,
    put,
    succeeded,
)


def tell(peers: Sequence[LogPeer], bundle: bytes) -> None:
    for peer in peers:
        peer.submit(FollowElectorate(bundle))


def cut_off(mesh: LogMesh, *places: int) -> None:
    mesh.passes = lambda sender, receiver: not {sender.place, receiver.place} & set(places)


def epoch_of(peer: LogPeer) -> int:
    assert peer.machine.electorate is not None
    return peer.machine.electorate.epoch


def recovery_of(places: list[int], by: LogPeer, epoch: int) -> bytes:
    peers = tuple(KEYRINGS[place].peer for place in places)
    return make_recovery(LOG_ROOT, epoch, peers, by.machine.height, by.machine.head)


def test_an_elector_that_was_replaced_and_is_one_again_trusts_its_disk() -> None:
    mesh = LogMesh(4, outsiders=1)
    away, others = mesh.peers[3], [*mesh.peers[:3], mesh.peers[4]]
    mesh.peers[0].put(1, put("a", b"1"))
    mesh.run(5)
    mesh.peers[0].put(2, put("a", b"2"))
    mesh.run(2.9 * DELAY_NS / SECOND_NS)
    mesh.passes = lambda sender, receiver: receiver is not away
    mesh.run(5)
    assert (away.machine.height, mesh.peers[0].machine.height) == (1, 2)
    assert (1, 2, 1, FINALISE) in away.signed
    cut_off(mesh, 3)
    tell(others, bundle_of([0, 1, 2, 4], 2))
    mesh.run(5)
    cut_off(mesh)
    tell([away], bundle_of([0, 1, 2, 4], 2))
    mesh.run(5)
    assert epoch_of(away) == 2
    tell(mesh.peers, bundle_of([0, 1, 2, 3], 3))
    mesh.run(5)
    away.put(3, put("a", b"3"))
    mesh.run(5)
    assert 3 in away.done
    assert not any(isinstance(each, DiskFoundOld) for each in away.events)


def test_who_knows_the_electors_asks_no_more_however_long_messages_take() -> None:
    mesh = LogMesh(4, outsiders=1)
    mesh.delay_ns = 70 * MILLISECOND_NS
    cut_off(mesh, 3)
    mesh.peers[0].put(1, put("a", b"1"))
    mesh.run(10)
    away, later = mesh.peers[3], bundle_of([0, 1, 2, 4], 2)
    tell([peer for peer in mesh.peers if peer is not away], later)
    mesh.run(10)
    cut_off(mesh)
    tell([away], later)
    for other in mesh.peers[:3]:
        away.submit(up(other.keyring.peer))
    mesh.run(10)
    assert epoch_of(away) == 2
    mesh.run(60, lambda: not mesh.under_way and away.machine.deadline() is None)
    assert not mesh.under_way


def test_electors_that_are_all_new_get_the_log_of_those_before() -> None:
    mesh = LogMesh(1, outsiders=4)
    mesh.peers[0].put(1, put("a", b"1"))
    mesh.run(1)
    tell(mesh.peers[1:], bundle_of([0]))
    tell(mesh.peers, bundle_of([1, 2, 3, 4], 2))
    mesh.run(5)
    mesh.peers[1].put(2, put("a", b"2"))
    mesh.run(5)
    assert 2 in mesh.peers[1].done


@pytest.mark.parametrize("is_stolen", [False, True])
def test_a_list_that_was_never_settled_hides_nobody(is_stolen: bool) -> None:
    """A liar shows one that the root signed in vain, or signs one with a key that it stole."""
    mesh = LogMesh(4, outsiders=4)
    cut_off(mesh, 3)
    root = succeeded(LOG_ROOT, KEYRINGS[20]) if is_stolen else LOG_ROOT
    settled = make_bundle(root, 2, tuple(KEYRINGS[place].peer for place in (0, 1, 2, 4)))
    tell([each for each in mesh.peers if each.place != 3], settled)
    mesh.run(5)
    cut_off(mesh)
    away = mesh.peers[3]
    tell([away], bundle_of([5, 6, 7], 9))
    tell([away], settled)
    mesh.run(30)
    assert ElectorateSettled(settled) in away.events


# Logs that a recovery gave up.


def lost(heights: int) -> tuple[LogMesh, list[LogPeer]]:
    """Three of four electors are gone, further on than the last, and others took over since."""
    mesh = LogMesh(4, outsiders=2)
    cut_off(mesh, 0)
    for height in range(heights):
        mesh.peers[1].put(height, put("a", b"lost"))
        mesh.run(1)
    mesh.blocks.clear()
    cut_off(mesh, 1, 2, 3)
    left = [mesh.peers[0], *mesh.peers[4:]]
    tell(left[1:], bundle_of([0, 1, 2, 3]))
    tell(left, recovery_of([0, 4], left[0], 17))
    mesh.run(5)
    return mesh, left


@pytest.mark.parametrize("later", [[0, 4, 5], [0, 1, 2, 3]])
@pytest.mark.parametrize("heights", [1, 3, 70])
def test_the_lost_come_back_when_the_recovery_is_history(heights: int, later: list[int]) -> None:
    mesh, left = lost(heights)
    tell(left, bundle_of(later, 18))
    mesh.run(5)
    cut_off(mesh)
    tell(mesh.peers[1:4], bundle_of(later, 18))
    mesh.run(0.5)
    for peer in mesh.peers:
        peer.restart()
    tell(mesh.peers, bundle_of(later, 18))
    mesh.run(30)
    assert {epoch_of(peer) for peer in mesh.peers} == {18}
    mesh.peers[0].put(500, put("a", b"1"))
    mesh.run(30)
    assert {mesh.peers[place].machine.head for place in later} == {left[0].machine.head}
    assert 500 in mesh.peers[0].done
    assert all(peer.blamed == [] for peer in mesh.peers)


def test_a_peer_that_missed_two_recoveries_follows_both() -> None:
    mesh, left = lost(1)
    left[0].put(500, put("a", b"1"))
    mesh.run(5)
    tell(left, recovery_of([0], left[0], 33))
    left[0].put(501, put("a", b"2"))
    mesh.run(5)
    cut_off(mesh)
    tell(mesh.peers, recovery_of([0], left[0], 33))
    tell(mesh.peers, bundle_of([0, 1, 5], 34))
    mesh.run(30)
    for place in (1, 5):
        mesh.peers[place].put(502, put("a", b"3"))
        mesh.run(10)
        assert 502 in mesh.peers[place].done


# Storms.

CLERKS = range(8)
LIAR = 7


class Storm:
    """Electors come, go, are cut off and lost, while clients ask and peers restart.

    `known` is what each peer's machine of ballots knows: an elector waits for its log, the others
    take the root's word. It says once in each life that it has heard (`said`).
    """

    def __init__(self, seed: int, has_liar: bool) -> None:
        self.rng = random.Random(seed)
        self.liar = LIAR if has_liar else None
        self.mesh = LogMesh(4, outsiders=4)
        self.today, self.epoch = [0, 1, 2, 3], 1
        self.lists = {1: (self.today, bundle_of(self.today))}
        tell(self.mesh.peers[4:], self.lists[1][1])
        self.known, self.said = dict.fromkeys(CLERKS, 1), dict.fromkeys(CLERKS, 1)
        self.away: set[int] = set()
        self.loss = 0.0
        self.mesh.passes = lambda sender, receiver: (
            not {sender.place, receiver.place} & self.away and self.rng.random() >= self.loss
        )
        if has_liar:
            self.mesh.peers[LIAR].lies = self.lie
        self.recoveries: dict[int, int] = {}
        """By their epochs, after which height each began."""
        finalised = self.mesh.finalised
        self.mesh.finalised = lambda record: (  # type: ignore[method-assign]
            None if self.is_lost(record) else finalised(record)
        )

    def is_lost(self, record: BlockRecord) -> bool:
        block = decode_block(record.block.payload)
        roll = open_bundle(record.block.bundle, LOG_MESH, KEYRINGS[0])
        assert block is not None
        assert roll is not None
        return any(
            roll.epoch < epoch and block.height > height
            for epoch, height in self.recoveries.items()
        )

    def lie(self, to: bytes, message: msgspec.Struct) -> list[msgspec.Struct]:
        """It is silent, shows any block but the one that is wanted, or says things twice."""
        settled = self.mesh.peers[LIAR].machine.settled(0)
        if isinstance(message, LogBlock) and settled:
            return [self.rng.choice(settled)]
        return [message] * self.rng.choice((0, 1, 1, 2))

    def honest(self, places: Sequence[int]) -> list[int]:
        return [place for place in places if place != self.liar]

    def hear(self, place: int) -> None:
        """A peer is told of the last list."""
        self.learn()
        if place in self.away or self.said[place] == self.epoch:
            return
        self.said[place] = self.epoch
        bundle = self.lists[self.epoch][1]
        if self.epoch > self.known[place]:
            is_elector = place in self.lists[self.known[place]][0]
            if not is_elector or self.epoch in self.recoveries:
                self.known[place] = self.epoch
            tell([self.mesh.peers[place]], bundle)

    def learn(self) -> None:
        """The logs tell what was settled."""
        for peer in self.mesh.peers:
            for epoch, (_, bundle) in self.lists.items():
                if epoch > self.known[peer.place] and ElectorateSettled(bundle) in peer.events:
                    self.known[peer.place] = epoch

    def restart(self) -> None:
        self.learn()
        peer = self.rng.choice(self.mesh.peers)
        peer.restart(self.rng.random() < 0.5)
        self.said[peer.place] = 0
        tell([peer], self.lists[self.known[peer.place]][1])

    def is_settled(self) -> bool:
        """Whether an elector knows that the last list is today's."""
        return any(epoch_of(self.mesh.peers[place]) == self.epoch for place in CLERKS)

    def are_there(self) -> bool:
        """Whether its electors have the log up to where they go on with it."""
        electors = [self.mesh.peers[place] for place in self.honest(self.today)]
        return all(epoch_of(each) == self.epoch and each.machine.begin() for each in electors)

    def wait_until(self, is_so: Callable[[], bool]) -> None:
        self.mesh.run(200, is_so)
        assert is_so(), is_so.__name__

    def work(self) -> None:
        """Clients ask, while a quorum is there and others may be cut off."""
        rng, electors = self.rng, self.honest(self.today)
        self.mesh.delay_ns = rng.choice((1, 1, 5, 40, 130)) * DELAY_NS
        self.loss = rng.choice((0, 0, 0.1))
        others = [place for place in self.honest(CLERKS) if place not in self.today]
        self.away.clear()
        self.away.update(rng.sample(others, rng.randrange(len(others) + 1)))
        spare = max(0, len(electors) - quorum(len(self.today)))
        self.away.update(rng.sample(electors, rng.randrange(spare + 1)))
        for _ in range(rng.choice((0, 1, 3, 70))):
            place = rng.choice([place for place in electors if place not in self.away])
            with contextlib.suppress(Refused):  # it has not caught up
                self.mesh.peers[place].put(len(self.mesh.peers[place].disk), put("a", b"1"))
            self.mesh.run(rng.choice((0.001, 0.002, 0.003, 0.1, 1)))
        if rng.random() < 0.5:
            self.restart()

    def change(self) -> None:
        """The root signs any list with one of today's electors, who settle it."""
        before, size = self.today, self.rng.choice((1, 3, 4, 4, 5, 7))
        self.epoch += 1
        first = self.rng.choice(self.honest(before))
        others = [place for place in CLERKS if place != first and (size > 3 or place != self.liar)]
        self.today = [first, *self.rng.sample(others, size - 1)]
        self.rng.shuffle(self.today)
        self.lists[self.epoch] = self.today, bundle_of(self.today, self.epoch)
        for place in before:
            self.hear(place)
        if self.rng.random() < 0.3:
            self.mesh.run(self.rng.random())
            self.restart()
            for place in before:
                self.hear(place)
        self.wait_until(self.is_settled)
        self.away.difference_update(self.today, self.rng.sample(CLERKS, 4))

    def recover(self) -> None:
        """Some electors are lost, and the root has others take over from one that is left."""
        there = [place for place in self.honest(self.today) if place not in self.away]
        left = self.rng.sample(there, self.rng.randrange(1, len(there) + 1))
        best = max((self.mesh.peers[place] for place in left), key=lambda it: it.machine.height)
        self.away = set(self.honest(self.today)) - set(left)
        self.epoch += 16
        self.recoveries[self.epoch] = height = best.machine.height
        blocks = self.mesh.blocks
        self.mesh.blocks = {each: blocks[each] for each in blocks if each <= height}
        others = [place for place in self.honest(CLERKS) if place not in {*self.away, *left}]
        self.today = [*left, *others[:2]]
        self.lists[self.epoch] = self.today, recovery_of(self.today, best, self.epoch)

    def run(self) -> None:
        for _ in range(self.rng.randrange(3, 9)):
            self.work()
            (self.recover if self.rng.random() < 0.3 else self.change)()
            for place in CLERKS:
                self.hear(place)
            self.wait_until(self.are_there)
        self.away.clear()
        self.loss = 0.0
        for place in CLERKS:
            self.hear(place)
        self.mesh.run(60)
        self.learn()
        assert {self.known[place] for place in self.honest(CLERKS)} == {self.epoch}
        electors = [self.mesh.peers[place] for place in self.honest(self.today)]
        electors[0].put(1_000_000, put("a", b"2"))
        self.mesh.run(60)
        assert 1_000_000 in electors[0].done
        assert len({peer.machine.head for peer in electors}) == 1
        for place in self.honest(CLERKS):
            peer = self.mesh.peers[place]
            assert peer.blamed == []
            assert not any(isinstance(each, DiskFoundOld) for each in peer.events)
        assert self.liar or not self.mesh.under_way, "they still ask one another"


@pytest.mark.parametrize("has_liar", [False, True])
def test_in_storms_everybody_learns_who_the_electors_are(has_liar: bool) -> None:
    for seed in range(6):
        Storm(seed, has_liar).run()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(100, 140))
def test_in_many_storms_everybody_learns_who_the_electors_are(seed: int) -> None:
    Storm(seed, has_liar=seed % 2 == 0).run()
