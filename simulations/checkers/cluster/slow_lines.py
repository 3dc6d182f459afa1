"""Large data on slow lines is only slow: it floods nothing, and it looks like no failure.

Invariants:
    lines-are-not-flooded: no frame waits long for a slow line, and no large value crosses a link
        again and again.
    data-is-no-failure: while slow lines are the only fault, nobody is suspected, no partition loses
        its leader, and no attempt is given up, unless a line has dropped both its assignment and
        the one repeat of that. Such an attempt has not begun, so no task is run twice.
"""

import re
from collections import Counter

import msgspec

from mesh.core.bulk.messages import Piece
from mesh.core.bulk.receiver import Receiver
from protocols.machine import SECOND_NS
from protocols.partitions.events import LeadershipEnded
from protocols.signals import MemberDown, MemberSuspected
from protocols.tasks.events import TasksSettled
from simulations.plan import Plan
from simulations.schedule import Conditions
from simulations.world.modelled_agents import LARGE_MARK
from simulations.world.observations import Sent
from simulations.world.peer import SimulatedPeer
from simulations.world.trace import FrameStrayed
from simulations.world.world import NOTICED, Violation, World

QUEUE_NS = SECOND_NS
"""The longest wait for a line. It is half of the least election timeout."""
COPIES = 2
"""How often one kind of the tasks' messages may carry a value over a link, despite losses."""
LOSS_BORNE = 0.01
SENDS = 2
"""How often a leader sends an assignment before it chooses another peer."""
_VALUE = re.compile(re.escape(LARGE_MARK) + rb"\d+;")


def has_only_slow_lines(plan: Plan) -> bool:
    """Return whether all faults are lines of limited bandwidth, which lose little."""
    return bool(plan.faults and not plan.scenario.liars) and all(
        isinstance(fault, Conditions) and fault.is_shared and fault.loss <= LOSS_BORNE
        for fault in plan.faults
    )


class DataFitsTheLines:
    """Watches the queues of the lines, what crosses them, and what peers conclude.

    Args:
        slow_from_ns: Before this time no line is slow and no data is sent. The peers are starting
            then, and hand over partitions until each leads equally many.
    """

    hears = (Piece, FrameStrayed, MemberSuspected, MemberDown, LeadershipEnded, TasksSettled)

    def __init__(self, slow_from_ns: int = 0) -> None:
        self._slow_from_ns = slow_from_ns
        self._receivers: dict[tuple[bytes, bytes], Receiver] = {}
        self._copies: Counter[tuple[bytes, bytes, bytes, bytes]] = Counter()
        self._dropped_assignments: list[bytes] = []

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Count the copies of large values, and object to every sign of a failure."""
        match event:
            case Sent(to, Piece() as piece):
                whole = self._receivers.setdefault((peer.peer, to), Receiver()).take(piece)
                if whole is not None and whole.startswith(b"tasks.", 2):
                    self._count(world, peer, to, whole)
            case FrameStrayed(_, frame, "lost"):
                # A lost piece of a large message is sent again until it arrives.
                if NOTICED["tasks.assign"] in frame and NOTICED["core.piece"] not in frame:
                    self._dropped_assignments.append(frame)
            case TasksSettled():
                for settled in event.settled:
                    dropped = sum(settled.task.encode() in it for it in self._dropped_assignments)
                    if settled.attempts > 1 + dropped // SENDS:
                        raise Violation(f"data-is-no-failure: {settled.task} was run again")
            case LeadershipEnded() if world.now < self._slow_from_ns:
                pass
            case MemberSuspected() | MemberDown() | LeadershipEnded():
                raise Violation(f"data-is-no-failure: {peer.name} reports {event}")

    def _count(self, world: World, peer: SimulatedPeer, to: bytes, message: bytes) -> None:
        tag = message[2 : 2 + (message[1] & 0x1F)]
        for value in dict.fromkeys(_VALUE.findall(message)):
            world.coverage["a large value crosses a link"] += 1
            self._copies[peer.peer, to, tag, value] += 1
            if self._copies[peer.peer, to, tag, value] > COPIES:
                raise Violation(
                    f"lines-are-not-flooded: {peer.name} sends a value to {world.by_id[to].name} "
                    f"in more than {COPIES} messages {tag.decode()}"
                )

    def finish(self, world: World) -> None:
        """Check the longest queue."""
        if (waited_ns := world.network.longest_wait_ns) > QUEUE_NS:
            seconds = waited_ns / SECOND_NS
            raise Violation(f"lines-are-not-flooded: a frame has waited {seconds:.1f} s for a line")
