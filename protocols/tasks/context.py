"""What nearly every part of the task engine needs, in one object.

A part takes the context as the first argument of its constructor, and keeps the fields that it
uses. Parts with behaviour, such as the gate or the pools, stay explicit arguments, so a constructor
shows whom its part calls. The context is made of the folders below this module, so their classes
cannot take it. Nor does the worker, which must know nothing of the leader's tasks.
"""

from dataclasses import dataclass
from typing import Generic, TypeVar

from protocols.tasks.hooks import Hooks
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.routing.leaders import Leaders
from protocols.tasks.rows.led_partitions import LedPartitions
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.state.commit_outbox import CommitOutbox
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.versions import ActiveVersion

Outbox = TypeVar("Outbox", bound=TaskOutbox)


@dataclass
class RunsAge:
    """How long ended runs are kept: the longest retention of this peer and of the others."""

    ns: int


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class Context(Generic[Outbox]):
    """The identity, settings and shared state of one peer's task engine.

    Attributes:
        me: This peer.
        parameters: The timeouts and limits of the protocol.
        runs_age: The default retention that is in force in the partitions.
        version: The active mesh version, in which new runs begin.
        store: The tasks in memory.
        partitions: The partitions that this peer leads.
        catalogue: The skills, and the members that host them.
        leaders: Who leads each partition.
        hooks: What the features have attached.
        outbox: Collects the effects of an input.
    """

    me: bytes
    parameters: TaskParameters
    runs_age: RunsAge
    version: ActiveVersion
    store: ResidentTasks
    partitions: LedPartitions
    catalogue: Catalogue
    leaders: Leaders
    hooks: Hooks
    outbox: Outbox

    def for_clients(self, outbox: TaskOutbox) -> "ClientContext":
        """Return a copy of the context with `outbox`, whose effects do not wait for commits."""
        return Context(**{**vars(self), "outbox": outbox})


LeaderContext = Context[CommitOutbox]
"""For the parts of the leader, whose effects wait for the commits that they may reveal."""
ClientContext = Context[TaskOutbox]
"""For the parts that send the requests of this peer's clients to leaders."""
