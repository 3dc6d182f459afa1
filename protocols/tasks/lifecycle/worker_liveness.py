"""Notices that workers have restarted, gone or fallen silent, and has their attempts retried."""

from protocols.machine import Now
from protocols.signals import MemberDown, MemberUp
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.lifecycle.losses import Losses
from protocols.tasks.lifecycle.reclaiming import Reclaiming
from protocols.tasks.messages import Beat
from protocols.tasks.parameters import LATE_NS, MEMBERS_LIMIT, NEVER
from protocols.tasks.parts import TimedPart
from protocols.tasks.placement.assumed_slots import adjust_assumed_slots
from protocols.tasks.placement.pools import Pools


class WorkerLiveness(TimedPart):
    """Watches the peers that run this leader's attempts."""

    def __init__(
        self,
        context: LeaderContext,
        pools: Pools,
        attempts: Attempts,
        losses: Losses,
        reclaiming: Reclaiming,
    ) -> None:
        self._parameters = context.parameters
        self._pools = pools
        self._attempts = attempts
        self._losses = losses
        self._reclaiming = reclaiming
        self._boots: dict[bytes, int] = {}
        self.due = NEVER
        """When to look for missing heartbeats next."""

    def beat(self, link: bytes, message: Beat, now: Now) -> None:
        """Pass on a worker's heartbeat, which lists the attempts that it holds for this leader.

        The heartbeat keeps those attempts alive, may have waiting ones taken back, and corrects
        the number of slots that this leader assumes the worker to have.
        """
        self._losses.beat(link, message, now)
        self._reclaiming.beat(link, message, now)
        adjust_assumed_slots(self._pools, link, message)

    def member_up(self, member: MemberUp, now: Now) -> None:
        """Resume contact with a live member's attempts, or give them up if it has restarted.

        A higher boot number shows that the member's old process is gone.
        """
        before = self._boots.get(member.peer)
        self._boots[member.peer] = member.boot
        if len(self._boots) > 2 * MEMBERS_LIMIT:
            del self._boots[next(iter(self._boots))]
        if before is not None and member.boot > before:
            self._pools.peer_down(member.peer)
            self._losses.peer_lost(member.peer, "its peer was started again", True, now)
        self._pools.touch_spread()
        self._losses.cleared(member.peer)

    def member_down(self, member: MemberDown, now: Now) -> None:
        """Retry elsewhere the attempts of a member that is gone, or whose process has ended."""
        self._pools.peer_down(member.peer)
        why = f"its peer is gone: {member.reason}"
        self._losses.peer_lost(member.peer, why, member.has_ended, now)
        self._pools.touch_spread()

    def forget_peer(self, peer: bytes) -> None:
        """Drop what is known about a peer that gossip has forgotten. Its attempts are long lost."""
        self._boots.pop(peer, None)

    def wake(self, now: Now) -> None:
        """Give up the attempts whose leases have ended, or whose heartbeats have stopped."""
        mono = now.monotonic_ns
        self._attempts.wake_leases(now)
        if mono - self.due > LATE_NS:
            # After a pause the heartbeats are still unread, so no worker counts as silent.
            self.due = mono + self._parameters.beat_ns
        elif self.due <= mono:
            self.due = NEVER
            self._losses.sweep(now)
