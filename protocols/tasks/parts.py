"""The parts of the tasks machine, and the notifications that reach all of them.

A class derives from `Part` and overrides the methods that concern it. It is then registered once.
Parts are called in the order of their registration, and only for the methods that they override.
"""

from collections.abc import Callable

from protocols.machine import Now
from protocols.signals import MemberDown, MemberUp
from protocols.tasks.parameters import NEVER


class Part:
    """Something that has timers or invariants, or that reacts to changes of members or leaders."""

    def deadline(self) -> int:
        """Return when the machine has to be woken. This is called after every input."""
        return NEVER

    def wake(self, now: Now) -> None:
        """Do what is due. This is called whenever the machine is woken, for whichever part."""

    def check(self) -> None:
        """Assert the invariants in the module's docstring."""

    def member_up(self, member: MemberUp, now: Now) -> None:
        """Note that a member is alive. It may have missed everything that was sent to it."""

    def member_down(self, member: MemberDown, now: Now) -> None:
        """Note that a member or its process is gone. This may be repeated."""

    def forget_peer(self, peer: bytes) -> None:
        """Drop what is known about a peer that gossip has forgotten."""

    def specs_changed(self, now: Now) -> None:
        """Note that the spec of a skill has become known."""

    def hosts_changed(self, now: Now) -> None:
        """Note that the hosts of skills may have changed, after a change of members or specs."""

    def leaders_changed(self, peer: bytes, partition: int, now: Now) -> None:
        """Note that a peer came or went, or that a partition has another leader.

        If the change names no peer or no partition, that argument is empty or `ANY_PARTITION`.
        """

    def leadership_started(self, partition: int, now: Now) -> None:
        """Note that this peer leads a partition, whose tasks have just been loaded."""

    def leadership_ended(self, partition: int) -> None:
        """Note that this peer no longer leads a partition, whose tasks are about to be unloaded."""


class TimedPart(Part):
    """A part that keeps its deadline in `due`, which saves a call after every input."""

    due: int


class Parts:
    """The registered parts. Each method calls the method of `Part` that has the same name."""

    def __init__(self) -> None:
        self._with: dict[str, list[Part]] = {
            name: [] for name in vars(Part) if not name.startswith("_")
        }
        self._timed: list[TimedPart] = []
        self._deadlines: list[Callable[[], int]] = []
        """Bound methods, because looking one up in each of many classes is slow."""

    def register(self, *parts: Part) -> None:
        """Add parts after those that are registered already."""
        for part in parts:
            for name, overriding in self._with.items():
                if getattr(type(part), name) is not getattr(Part, name):
                    overriding.append(part)
            if isinstance(part, TimedPart):
                self._timed.append(part)
        self._deadlines = [part.deadline for part in self._with["deadline"]]

    def deadline(self) -> int:
        """Return the earliest deadline of any part."""
        least = NEVER
        for deadline in self._deadlines:
            if (due := deadline()) < least:
                least = due
        for timed in self._timed:
            if (due := timed.due) < least:
                least = due
        return least

    def wake(self, now: Now) -> None:
        """Let the parts do what is due."""
        for part in self._with["wake"]:
            part.wake(now)

    def check(self) -> None:
        """Assert the invariants of all parts."""
        for part in self._with["check"]:
            part.check()

    def member_up(self, member: MemberUp, now: Now) -> None:
        """Announce that a member is alive."""
        for part in self._with["member_up"]:
            part.member_up(member, now)
        self.hosts_changed(now)

    def member_down(self, member: MemberDown, now: Now) -> None:
        """Announce that a member is gone."""
        for part in self._with["member_down"]:
            part.member_down(member, now)
        self.hosts_changed(now)

    def forget_peer(self, peer: bytes) -> None:
        """Announce that gossip has forgotten a peer."""
        for part in self._with["forget_peer"]:
            part.forget_peer(peer)

    def specs_changed(self, now: Now) -> None:
        """Announce that the spec of a skill has become known."""
        for part in self._with["specs_changed"]:
            part.specs_changed(now)
        self.hosts_changed(now)

    def hosts_changed(self, now: Now) -> None:
        """Announce that the hosts of skills may have changed."""
        for part in self._with["hosts_changed"]:
            part.hosts_changed(now)

    def leaders_changed(self, peer: bytes, partition: int, now: Now) -> None:
        """Announce that a peer came or went, or that a partition has another leader."""
        for part in self._with["leaders_changed"]:
            part.leaders_changed(peer, partition, now)

    def leadership_started(self, partition: int, now: Now) -> None:
        """Announce that this peer leads a partition."""
        for part in self._with["leadership_started"]:
            part.leadership_started(partition, now)

    def leadership_ended(self, partition: int) -> None:
        """Announce that this peer no longer leads a partition."""
        for part in self._with["leadership_ended"]:
            part.leadership_ended(partition)
