"""The parts of the tasks machine, and the notifications that reach all of them.

A class derives from `Part` and overrides the methods that concern it. It is then registered once.
Parts are called in the order of their registration, and only for the methods that they override.

A part says that it has work by filling one of its `work_lists`, or by setting `due`. Until then
it is not asked for its deadline, and `phases.py` leaves it out. So the code that adds work has
nobody to tell, and cannot forget to. See docs/design/architecture.md#idle-parts-are-not-called.

Two alternatives were rejected:

- Containers that announce themselves would run Python code for each item, and `heapq` bypasses the
  methods of a list's subclass.
- One heap of timers for all parts would be changed several times for each task. Most deadlines also
  depend on something else, such as a commit that is still open.

A part that declares nothing is asked after every input. That costs time, but loses no wake-up.
Before each wake of a peer, the simulator asks the parts and machines that were left out. Another
test compares whole runs with runs in which all parts count as busy, which covers the phases too.

The work lists have these costs:

- A work list must be changed in place. The simulator and the engine's unit tests find one that was
  replaced.
- An idle part still costs one test for emptiness for each of its lists.
- A wake still calls `wake` of all parts, because some renew their allowances in it. Wakes are few
  beside other inputs.

Invariants:
    no-wake-up-is-lost: while the work lists of a part are empty, asking it would give no deadline
        before its `due`, and it never replaces a work list with another object.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence, Sized
from itertools import compress
from operator import is_

from protocols.machine import Now
from protocols.signals import MemberDown, MemberUp
from protocols.tasks.parameters import NEVER

WorkLists = tuple[Sized, ...]
"""Built-in containers, because testing whether they are empty then runs no Python code."""
ALWAYS: WorkLists = ((None,),)
"""The work lists of a part that has to be asked after every input."""


class Part:
    """Base class for the tasks machine's components, with hooks for timers and peer changes.

    Attributes:
        work: What `work_lists` returned at the registration. `any(work)` says if there is work.
        ignores_twins: Its `hosts_changed` is not called for a new member that only offers what
            others do (`Catalogue.is_twin`). In the start of a large mesh, that is nearly every one.
    """

    work: WorkLists
    ignores_twins = False

    def work_lists(self) -> WorkLists:
        """Return containers that are all empty while this part has no work and no deadline.

        They may belong to other parts, and must be changed in place.
        """
        return ALWAYS

    def deadline(self) -> int:
        """Return when the machine has to be woken. This is called only while the part has work."""
        return NEVER

    def wake(self, now: Now) -> None:
        """Do this part's timed work that is due. Every wake of the machine calls this."""

    def check(self) -> None:
        """Assert this part's invariants, which the docstring of its own module lists."""

    def member_up(self, member: MemberUp, now: Now) -> None:
        """Handle a member coming up. It may have missed everything that was sent to it."""

    def member_down(self, member: MemberDown, now: Now) -> None:
        """Handle the loss of a member or of its process. One loss may be reported repeatedly."""

    def forget_peer(self, peer: bytes) -> None:
        """Drop what is known about a peer that gossip has forgotten."""

    def specs_changed(self, now: Now) -> None:
        """Handle the arrival of a skill's spec (its schemas and limits) that was unknown here."""

    def hosts_changed(self, now: Now) -> None:
        """Handle a possible change in which peers host which skills, as members or specs change."""

    def leaders_changed(self, peer: bytes, partition: int, now: Now) -> None:
        """Handle a peer coming or going, or a partition getting another leader.

        If the change names no peer or no partition, that argument is empty or `ANY_PARTITION`.
        """

    def partition_routed(self, now: Now) -> None:
        """Handle news of where a partition is, which also tells how many partitions there are."""

    def leadership_started(self, partition: int, now: Now) -> None:
        """Handle this peer becoming a partition's leader, just after its tasks were loaded."""

    def leadership_ended(self, partition: int) -> None:
        """Handle this peer losing a partition's leadership, just before its tasks are unloaded."""

    def tasks_replicated(self, ids: Sequence[str]) -> None:
        """Handle the move of tasks from the local store into a partition that is led here."""

    def results_erased(self, keys: Sequence[bytes]) -> None:
        """Drop the copies of the results with these keys (`state/cache_keys.py`)."""


class TimedPart(Part):
    """A component of the tasks machine that stores the time of its next wake-up in `due`.

    If it also overrides `deadline`, that has the last word. It may return a later time, but an
    earlier one only while a work list is filled.
    """

    due: int

    def work_lists(self) -> WorkLists:
        """Return no work lists, because `due` alone says when this part has work."""
        return ()


class GatePart(TimedPart, ABC):
    """A part whose timed work may let tasks pass the gate, and is done in the gate's rounds.

    A round (`dispatch/gate_rounds.py`) runs when a task was touched, or when any such part is due.
    """

    @abstractmethod
    def before_observers(self, now: Now) -> None:
        """Touch the tasks whose wait is over."""

    def before_checks(self, now: Now) -> None:
        """Hand on what the observers have freed."""

    @abstractmethod
    def after_rounds(self, now: Now) -> None:
        """Finish the work of this input's rounds, and set `due`."""


class Parts:
    """The registered parts. Each method calls the method of `Part` that has the same name."""

    def __init__(self) -> None:
        self._with: dict[str, list[Part]] = {
            name: [] for name in vars(Part) if not name.startswith("_")
        }
        self._timed: list[tuple[TimedPart, Callable[[], int] | None]] = []
        """Each with its `deadline`, if it overrides that."""
        self._lists: list[Sized] = []
        self._deadlines: list[Callable[[], int]] = []
        """The work lists of all parts that override `deadline`, and that method for each list."""

    def register(self, *parts: Part) -> None:
        """Add components, whose hooks are then called after those of the earlier ones."""
        for part in parts:
            for name, overriding in self._with.items():
                if getattr(type(part), name) is not getattr(Part, name):
                    overriding.append(part)
            part.work = part.work_lists()
            deadline = part.deadline if part in self._with["deadline"] else None
            if deadline is not None:
                self._lists += part.work
                self._deadlines += [deadline] * len(part.work)
            if isinstance(part, TimedPart):
                self._timed.append((part, deadline))

    def deadline(self) -> int:
        """Return the earliest deadline of any part."""
        least = NEVER
        for deadline in dict.fromkeys(compress(self._deadlines, self._lists)):
            if (due := deadline()) < least:
                least = due
        for part, ask in self._timed:
            if (due := part.due) < least:
                least = due if ask is None else min(least, ask())
        return least

    def wake(self, now: Now) -> None:
        """Let the parts do what is due."""
        for part in self._with["wake"]:
            part.wake(now)

    def check(self) -> None:
        """Assert the invariants of all parts."""
        for part in self._with["check"]:
            part.check()
        self.check_deadlines()

    def check_deadlines(self) -> None:
        """Assert that no part which `deadline` skips as idle has an overlooked deadline."""
        for part in self._with["work_lists"]:
            is_same = all(map(is_, part.work, part.work_lists()))
            assert is_same, f"no-wake-up-is-lost: {type(part).__name__} has replaced a work list"
        for part in self._with["deadline"]:
            if not any(part.work):
                due = part.due if isinstance(part, TimedPart) else NEVER
                assert part.deadline() >= due, f"no-wake-up-is-lost: {type(part).__name__}"

    def member_up(self, member: MemberUp, now: Now, is_twin: bool = False) -> None:
        """Tell all components that a member is alive, and that skills' hosts may have changed."""
        for part in self._with["member_up"]:
            part.member_up(member, now)
        for part in self._with["hosts_changed"]:
            if not (is_twin and part.ignores_twins):
                part.hosts_changed(now)

    def member_down(self, member: MemberDown, now: Now) -> None:
        """Tell all components that a member is gone, and that skills' hosts may have changed."""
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

    def partition_routed(self, now: Now) -> None:
        """Announce that there is news of where a partition is."""
        for part in self._with["partition_routed"]:
            part.partition_routed(now)

    def leadership_started(self, partition: int, now: Now) -> None:
        """Announce that this peer leads a partition."""
        for part in self._with["leadership_started"]:
            part.leadership_started(partition, now)

    def leadership_ended(self, partition: int) -> None:
        """Announce that this peer no longer leads a partition."""
        for part in self._with["leadership_ended"]:
            part.leadership_ended(partition)

    def tasks_replicated(self, ids: Sequence[str]) -> None:
        """Announce that tasks have moved from the local store into a partition that is led here."""
        for part in self._with["tasks_replicated"]:
            part.tasks_replicated(ids)

    def results_erased(self, keys: Sequence[bytes]) -> None:
        """Announce that the results with these keys must no longer be used."""
        for part in self._with["results_erased"]:
            part.results_erased(keys)
