"""Who keeps the tasks of each peer, and on how many disks they are. See docs/protocols/custody.md.

That nothing is lost or done twice as long as two of three disks are left, the other checkers see:
see `copies.py` for what may be forgotten.

Invariants:
    on-two-disks: what is acknowledged as copied is on two disks at that moment.
    one-custodian: a shard has one custodian a term, unless an older copy of a disk votes again, or
        two of its disks forgot.
    no-lower-term: a holder takes no entries from a leader of a lower term than its own.
    led-again: a shard of which all holders but one are there, and hear each other, is led again
        within ten seconds.
    holders-replaced: when faults are over no shard that is led has a holder that is gone, where
        another peer could take its place.
    copies-restored: when faults are over each peer leads its own shard, those of peers that are
        gone are led by others, and each is on as many disks as there should be.
"""

from functools import partial
from itertools import islice

import msgspec

from protocols.custody.messages import Appended, ShardTold
from protocols.custody.raft import LEADER
from protocols.machine import SECOND_NS, Instant
from protocols.tasks.events import TasksAccepted
from simulations.observations import PeerStarted, PeerStopped, Sent
from simulations.peer import SimulatedPeer
from simulations.world import Violation, World

LED_AGAIN_NS = 10 * SECOND_NS
LOOKED_EVERY_NS = SECOND_NS


class CopiedIsOnTwoDisks:
    """Looks for the first task of each acknowledgement in what disks hold."""

    hears = (TasksAccepted, PeerStopped)

    def __init__(self) -> None:
        self._found: dict[tuple[bytes, bytes], None] = {}
        self._before_cut: list[tuple[str, int, bytes]] = []
        """When processes ended, and what their disks held, which may forget it then: their word
        may still be on its way, or lie unread at a custodian that is stopped."""

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Whoever says that there are copies is taken at its word."""
        if isinstance(event, PeerStopped):
            self._before_cut.append((peer.name, world.now, peer.disk.contents()))
        if not isinstance(event, TasksAccepted) or event.copies < 2 or peer.liar is not None:
            return
        task = event.tasks[0].encode()
        if (peer.peer, task) in self._found and world.copies.is_doubted(peer.peer):
            return  # its key is named again, and a disk that had it has forgotten since
        self._found[peer.peer, task] = None
        disks = list(islice((each.name for each in world.peers if each.disk.has(task)), 2))
        since = 0 if world.now < peer.paused_until + SECOND_NS else world.now - SECOND_NS
        for name, when, held in self._before_cut:
            if name not in disks and when > since and task in held:
                disks.append(name)
        if len(disks) < 2:
            raise Violation(
                f"on-two-disks: {event.tasks[0]} of {peer.name} is on {event.copies} disks, as it "
                f"says, and on those of {disks}"
            )

    def finish(self, world: World) -> None:
        """Nothing is left to say."""


class OneCustodianATerm:
    """Hears who says of itself that it keeps a shard."""

    hears = (ShardTold,)

    def __init__(self) -> None:
        self._custodians: dict[tuple[bytes, int], bytes] = {}

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Compares it with who said so before. Alone, in term 0, each is its own."""
        match event:
            case Sent(_, ShardTold() as told) if told.term and told.custodian == peer.peer:
                if peer.liar is not None:
                    return
                before = self._custodians.setdefault((told.shard, told.term), peer.peer)
                if before != peer.peer and not world.copies.is_outvoted(told.shard, told.term):
                    names = [world.by_id[each].name for each in (told.shard, before, peer.peer)]
                    raise Violation(
                        f"one-custodian: in term {told.term} the tasks of {names[0]} are kept by "
                        f"{names[1]} and by {names[2]}"
                    )

    def finish(self, world: World) -> None:
        """Nothing is left to say."""


class LowerTermsAreRefused:
    """Hears what holders answer to leaders."""

    hears = (Appended,)

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Compares the term of a holder that agrees with the term in which the other one leads."""
        match event:
            case Sent(to, Appended(is_refused=False) as answer) if answer.last and answer.term > 1:
                leader = world.by_id[to]
                if leader.core is None or leader.liar is not None or peer.liar is not None:
                    return
                group = leader.core.custody.group(answer.shard)
                if group is None or (group.role, group.founded) != (LEADER, answer.founded):
                    return
                is_lower = group.term < answer.term
                if is_lower and not world.copies.is_outvoted(answer.shard, answer.term):
                    raise Violation(
                        f"no-lower-term: {peer.name} is in term {answer.term}, and follows "
                        f"{leader.name} of term {group.term}"
                    )

    def finish(self, world: World) -> None:
        """Nothing is left to say."""


class ShardsAreLed:
    """Looks now and then at who leads what, as peers show it to people."""

    hears = (PeerStarted,)

    def __init__(self, holders: int, *, is_prompt: bool) -> None:
        """`is_prompt`: where frames arrive that no cut stops, a shard is led again in time."""
        self._wanted = holders
        self._is_prompt = is_prompt
        self._is_looking = False
        self._holders: dict[bytes, tuple[int, tuple[bytes, ...]]] = {}
        """The term and the holders of each shard, as its custodian showed them last."""
        self._since: dict[bytes, Instant] = {}
        """Since when shards could be led, and are not."""

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Begins with the first peer."""
        if self._wanted > 1 and self._is_prompt and not self._is_looking:
            self._is_looking = True
            world.after(LOOKED_EVERY_NS, partial(self._look, world))

    def _leaders(self, world: World) -> dict[bytes, SimulatedPeer]:
        """Who says that it keeps each shard, on how many disks, in the newest term."""
        led: dict[bytes, SimulatedPeer] = {}
        terms: dict[bytes, int] = {}
        for peer in world.honest:
            if peer.core is None or not peer.is_running:
                continue
            for view in peer.core.custody.listed():
                if view.custodian == peer.peer and view.term >= terms.get(view.shard, 0):
                    terms[view.shard] = view.term
                    led[view.shard] = peer
                    if view.term >= self._holders.get(view.shard, (0,))[0]:
                        self._holders[view.shard] = (view.term, view.holders)
        return led

    def _look(self, world: World) -> None:
        world.after(LOOKED_EVERY_NS, partial(self._look, world))
        led = self._leaders(world)
        for shard, (term, holders) in self._holders.items():
            if not term or shard in led or not self._can_be_led(world, shard, holders):
                self._since.pop(shard, None)
                continue
            since = self._since.setdefault(shard, world.now)
            if world.now - since > LED_AGAIN_NS:
                raise Violation(
                    f"led-again: nobody has kept the tasks of {world.by_id[shard].name} for "
                    f"{(world.now - since) // SECOND_NS} s"
                )

    def _can_be_led(self, world: World, shard: bytes, holders: tuple[bytes, ...]) -> bool:
        there = [each for each in holders if world.by_id[each].is_running]
        is_whole = not any(
            world.network.is_cut(one, other) for one in there for other in there if one != other
        )
        is_sound = not world.copies.is_doubted(shard)
        return is_whole and is_sound and len(there) >= max(2, len(holders) - 1)

    def finish(self, world: World) -> None:
        """Each shard is where it should be."""
        running = [peer for peer in world.honest if peer.core is not None]
        led = self._leaders(world)
        for shard in led if len(running) >= self._wanted else ():
            gone = [each for each in self._holders[shard][1] if world.by_id[each].core is None]
            if gone and not world.copies.is_lost(world, shard):
                names = [world.by_id[each].name for each in (gone[0], shard)]
                raise Violation(f"holders-replaced: {names[0]} still holds tasks of {names[1]}")
        if self._wanted == 1 or len(running) < self._wanted or len(running) < len(world.honest):
            # Of peers that are gone the shards may have been lost as well.
            running = [peer for peer in running if not world.copies.is_doubted(peer.peer)]
        for peer in running if self._wanted > 1 else ():
            keeper = led.get(peer.peer)
            if keeper is not peer:
                name = keeper.name if keeper is not None else "nobody"
                raise Violation(f"copies-restored: {name} keeps the tasks of {peer.name}")
            assert peer.core is not None, "it runs"
            view = peer.core.custody.listed()[0]
            if any(world.by_id[each].liar is not None for each in view.holders):
                continue  # it may say that it has nothing
            if view.copies < min(self._wanted, len(running)) and len(running) >= self._wanted:
                raise Violation(
                    f"copies-restored: the tasks of {peer.name} are on {view.copies} disks: "
                    f"{view.why}"
                )
