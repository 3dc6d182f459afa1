"""What may be forgotten of tasks: which disks held them, and which of these forgot.

Without custody the tasks of a peer are on its disk alone, and forgotten with it. With custody
(docs/protocols/custody.md) whatever a second disk had binds as long as two of the three that hold a
shard remember it. Who holds a shard, and whether all three have caught up, is taken from what peers
show to people.
"""

from collections.abc import Container, Iterator
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from protocols.machine import SECOND_NS, Instant
from protocols.tasks.events import ChildrenSettled, TasksAccepted, TasksSettled
from protocols.tasks.task import DEAD, DONE, KEYED_ID_LENGTH, SETTLED
from simulations.observations import ShardForgot

if TYPE_CHECKING:
    from simulations.peer import SimulatedPeer
    from simulations.world import World

LOOKED_EVERY_NS = SECOND_NS // 2
SURE_NS = 3 * SECOND_NS
"""So long after a disk forgot something its shards' custodians know that."""
HELD_NS = 5 * SECOND_NS
"""Who was shown as a holder so lately may still have been one."""


def is_keyed(task: str) -> bool:
    """Whether somebody gave a task its name: others may give it once more."""
    return len(task) == KEYED_ID_LENGTH


def _stays_away(peer: "SimulatedPeer") -> bool:
    return peer.is_gone or peer.is_corrupt


class _Reached(NamedTuple):
    """How far a holder has come: its term, the term and index of its last entry, and who votes."""

    term: int = 0
    last: tuple[int, int] = (0, 0)
    voters: tuple[bytes, ...] = ()


class _Shard:
    """One shard, as it is shown."""

    def __init__(self) -> None:
        self.copied: dict[str, None] = {}
        """Tasks that are on two disks at least, as those were told who submitted them."""
        self.alone: dict[str, None] = {}
        self.promoted: dict[str, None] = {}
        """Tasks that were accepted on one disk, and those of them that were copied later."""
        self.holders: dict[bytes, Instant] = {}
        """Who was shown as a holder, and when last."""
        self.forgot: dict[bytes, Instant] = {}
        """Disks that forgot, and since when; until all copies are whole again."""
        self.forgot_at: Instant = 0
        self.reached: dict[bytes, _Reached] = {}
        """Of each peer, when its last process ended."""
        self.is_alone_forgotten = False
        self.is_forgotten = False
        self.has_moved = False
        self.keeper = b""
        self.term = self.forgotten_term = 0


class Copies:
    """Tells checkers what nothing binds any more."""

    def __init__(self, holders: int) -> None:
        """So many peers hold each shard, where there are as many."""
        self._wanted = holders
        self._is_looking = False
        self._shards: dict[bytes, _Shard] = {}
        self._owners: dict[str, dict[bytes, None]] = {}
        """Whose each task is; one with a key may be several peers'."""
        self._twofold: dict[tuple[bytes, str], None] = {}

    def _of(self, shard: bytes) -> _Shard:
        return self._shards.setdefault(shard, _Shard())

    def begin(self, world: "World") -> None:
        """A peer starts: looks at what peers show, from now on."""
        if self._wanted > 1 and not self._is_looking:
            self._is_looking = True
            world.after(LOOKED_EVERY_NS, partial(self._look, world))

    def accepted(self, world: "World", shard: bytes, event: TasksAccepted) -> None:
        """Tasks were acknowledged."""
        for task in event.tasks:
            self._owners.setdefault(task, {})[shard] = None
        if event.copies == 1 and self._wanted > 1 and self._of(shard).term:
            # Of a key there may be a copied task already, which this peer cannot see now.
            self._twofold.update({(shard, t): None for t in event.tasks if is_keyed(t)})
        if event.copies > 1:
            world.coverage["a task is on two disks"] += 1
            self._of(shard).copied.update(dict.fromkeys(event.tasks))
        else:
            self._of(shard).alone.update(dict.fromkeys(event.tasks))

    def ends(self, event: ChildrenSettled) -> Iterator[TasksSettled]:
        """What others than its client's peer are told of a task's end is told in its owner's name.

        Where nobody knows how it ended, or nobody waits any more, that is no end. What is told of
        a step does not say who did it, and a dead letter may have been redriven since.
        """
        if self._wanted == 1:
            return
        for settled in event.settled:
            owners = self._owners.get(settled.task, {})
            is_end = settled.attempts and (settled.producer or settled.state not in (DONE, DEAD))
            if is_end and len(owners) == 1 and not is_keyed(settled.task):
                yield TasksSettled((settled,), next(iter(owners)))

    def owners(self, task: str) -> tuple[bytes, ...]:
        """The shards that accepted a task."""
        return tuple(self._owners.get(task, ()))

    def is_twofold(self, shard: bytes, task: str) -> bool:
        """Whether a task may be there twice, copied and alone: both run, and may end otherwise."""
        return (shard, task) in self._twofold

    def is_copied(self, shard: bytes, task: str) -> bool:
        """Whether it was said that a task is on two disks."""
        return task in self._of(shard).copied

    def is_forgotten(self, task: str) -> bool:
        """Whether a task may have been forgotten, or be there twice, whoever keeps it."""
        return any(self.may_be_forgotten(owner, task) for owner in self.owners(task))

    def may_be_forgotten(self, shard: bytes, task: str) -> bool:
        """Whether something that is about a task may have been forgotten, at any time."""
        known = self._of(shard)
        if self.is_twofold(shard, task):
            return True
        return known.is_forgotten or (known.is_alone_forgotten and task not in known.copied)

    def is_doubted(self, shard: bytes) -> bool:
        """Whether a disk that held it forgot something, and not all copies are whole again."""
        return bool(self._of(shard).forgot)

    def is_outvoted(self, shard: bytes, term: int) -> bool:
        """Whether disks may have voted twice in a term: two that forgot."""
        known = self._of(shard)
        return len(known.forgot) > 1 or term <= known.forgotten_term

    def is_lost(self, world: "World", shard: bytes) -> bool:
        """Whether two of its disks forgot, and nobody leads it."""
        return len(self._of(shard).forgot) > 1 and not self.is_led(world, shard, shard)

    def moved(self, shard: bytes) -> None:
        """Another peer than its own speaks in its name."""
        self._of(shard).has_moved = True

    def has_moved(self, shard: bytes) -> bool:
        """Whether another peer than its own ever kept it."""
        return self._of(shard).has_moved

    def forgot(self, world: "World", peer: "SimulatedPeer", since: Instant) -> None:
        """A disk holds nothing any more of what was written since then."""
        for owner in world.peers:
            shard = self._of(owner.peer)
            is_held = shard.holders.get(peer.peer, -HELD_NS) + HELD_NS > world.now
            is_voter = peer.peer in self._reached(peer, owner.peer).voters
            if owner is not peer and not is_held and not is_voter:
                continue
            shard.forgot[peer.peer] = min(since, shard.forgot.get(peer.peer, since))
            shard.forgot_at = world.now
            if _stays_away(peer) and self._is_one_of_two(world, peer, owner.peer):
                world.coverage["one of two voters is gone for good"] += 1
                shard.forgot[b""] = since  # the third had left, and nobody has its place yet
            if owner is peer and self._wanted > 1:
                shard.is_alone_forgotten = True
                self._forgot_copying(peer, since)
                world.observe(owner, ShardForgot(since, shard.copied))
            if self._wanted == 1 or len(shard.forgot) > 1:
                self._lost(world, owner, shard)

    def _forgot_copying(self, peer: "SimulatedPeer", since: Instant) -> None:
        """A disk still has tasks as kept alone that its peer had copied afterwards."""
        shard = self._of(peer.peer)
        for task in shard.promoted if since else ():
            if peer.disk.has(task.encode()):
                self._twofold[peer.peer, task] = None

    def stops(self, world: "World", peer: "SimulatedPeer") -> None:
        """A process is about to end: notes how far it has come with each shard."""
        for owner in world.peers:
            self._of(owner.peer).reached[peer.peer] = self._reached(peer, owner.peer)
        assert peer.core is not None, "it is about to end"
        shard = self._of(peer.peer)
        group = peer.core.custody.group(peer.peer)
        if group is not None and group.is_keeping:
            self._kept(world, peer.peer, peer, group.term)  # it may have begun since the last look
        written = b"".join(group.log.records(group.log.last)) if group and shard.alone else b""
        shard.promoted.update({task: None for task in shard.alone if task.encode() in written})

    def _reached(self, peer: "SimulatedPeer", shard: bytes) -> _Reached:
        if peer.core is None:
            return self._of(shard).reached.get(peer.peer, _Reached())
        group = peer.core.custody.group(shard)
        if group is None:
            return _Reached()
        return _Reached(group.term, (group.log.last_term, group.log.last), group.members.voters)

    def _is_one_of_two(self, world: "World", peer: "SimulatedPeer", shard: bytes) -> bool:
        """Whether the holder that has come furthest has no other voter beside it than this one."""
        reached = [self._reached(each, shard) for each in world.peers if not each.is_gone]
        voters = max(reached, key=lambda each: each.last, default=_Reached()).voters
        return len(voters) == 2 and peer.peer in voters

    def _lost(self, world: "World", owner: "SimulatedPeer", shard: _Shard) -> None:
        """Two disks forgot: nothing binds that neither remembers."""
        since = sorted(shard.forgot.values())[:2][-1]
        if self._wanted > 1:
            world.coverage["two disks of a shard forget"] += 1
            if any(each and world.by_id[each].is_gone for each in shard.forgot):
                since = 0  # the third may wait for ever
        shard.is_forgotten = True
        terms = [reached.term for reached in shard.reached.values()]
        shard.forgotten_term = max([shard.forgotten_term, *terms])
        world.observe(owner, ShardForgot(since))

    # What is shown.

    def shows_end(
        self, world: "World", shard: bytes, task: str, ends: Container[str] = SETTLED
    ) -> bool:
        """Whether a peer shows, to whoever asks, that a task of a shard has ended."""
        if self._wanted == 1:
            return False
        views = (peer.core.tasks.view(task) for peer in world.peers if peer.core is not None)
        keeper = self._of(shard).keeper
        return any(
            view.state in ends
            # Of two with one key that it keeps, for itself and for another, a peer shows one.
            and (shard == (view.shard or view.custodian) or view.custodian == keeper)
            for view in views
            if view is not None
        )

    def is_led(self, world: "World", shard: bytes, asker: bytes) -> bool:
        """Whether somebody whom a peer reaches keeps a shard now, and knows what was in it."""
        return any(
            (view.shard, view.custodian) == (shard, peer.peer) and view.term >= self._of(shard).term
            for peer in world.peers
            if peer.core is not None and peer.is_running
            if not (
                world.network.is_cut(peer.peer, asker) or world.network.is_cut(asker, peer.peer)
            )
            for view in peer.core.custody.listed()
        )

    def keeps_its_own(self, peer: "SimulatedPeer") -> bool:
        """Whether a peer says that it keeps all its tasks itself, and knows what was in them."""
        if peer.core is None:
            return False
        view = peer.core.custody.listed()[0]
        # Whose disk was wiped does not know yet that others have its tasks.
        return view.custodian == peer.peer and view.term >= self._of(peer.peer).term

    def _look(self, world: "World") -> None:
        world.after(LOOKED_EVERY_NS, partial(self._look, world))
        for peer in world.peers:
            if peer.core is None or not peer.is_running:
                continue
            for view in peer.core.custody.listed():
                shard = self._of(view.shard)
                shard.holders.update(dict.fromkeys(view.holders, world.now))
                if view.custodian == peer.peer and view.term:
                    self._kept(world, view.shard, peer, view.term)
                is_whole = view.custodian == peer.peer and view.copies >= self._wanted
                if is_whole and shard.forgot_at + SURE_NS < world.now:
                    shard.forgot.clear()
                self._mind_doubt(world, peer, view.shard)

    def _mind_doubt(self, world: "World", peer: "SimulatedPeer", name: bytes) -> None:
        """Beside a disk that forgot, one that cannot tell whether it did is as good as another."""
        shard = self._of(name)
        if len(shard.forgot) != 1 or peer.peer in shard.forgot or peer.core is None:
            return
        group, (other,) = peer.core.custody.group(name), shard.forgot
        if (
            group is None
            or not group.is_doubtful
            or not other
            or not _stays_away(world.by_id[other])
        ):
            return
        if {peer.peer, other} <= {*group.members.voters} and not self.is_led(world, name, name):
            shard.forgot[peer.peer] = world.now
            self._lost(world, world.by_id[name], shard)

    def _kept(self, world: "World", shard: bytes, keeper: "SimulatedPeer", term: int) -> None:
        known = self._of(shard)
        if known.keeper not in (b"", keeper.peer):
            is_back = keeper.peer == shard
            world.coverage[
                "a shard is given back" if is_back else "another peer keeps a shard"
            ] += 1
        known.keeper = keeper.peer
        known.term = max(known.term, term)
