"""The requests that add the parts of joins, and that delete them when their runs are erased.

A specialist's peer first asks the leader of the specialist's own key which joins take the part.
It then sends the part to the leader of each join's key, which stores it only if its copy of the
blackboard has the writes that the specialist was given, and still shows that version. The first
part of a name counts, so a repeated or late request changes nothing. It yields only to that of
another agent for the same task, which has then fallen back. `waits.py` has the states.

When a join times out, its leader's peer asks all leaders which reactions have not begun for the
key, and has the join's task warned of those.
"""

from typing import Annotated, get_args

import msgspec
from msgspec.structs import replace

from mesh.definitions.limits import NotAValue, check_value
from mesh.definitions.quantities import size_text
from mesh.definitions.topic_format import (
    PARTS_BYTES,
    PARTS_LIMIT,
    RESTRICTED_AUTHOR,
    Author,
    EventKey,
    Name,
)
from protocols.board_vectors import extended, joined
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.reactions.key_state import KeyState, Part, Wait
from protocols.reactions.reactions import Reactions
from protocols.reactions.share import Share, partition_of_key
from protocols.reactions.waits import displaced, lacking
from protocols.signals import VECTOR_BYTES_LIMIT
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.request_table import ANY_MEMBER, RequestTable
from protocols.tasks.rows.partition import Partition
from protocols.tasks.state.failures import winner_of
from protocols.tasks.state.task import steps_of
from protocols.wire import NAME_LIMIT, CountField, NameField

STARTING_NS = 30 * SECOND_NS
"""For so long after a specialist's start, its parts wait for joins that are being deployed too."""
RETRY_NS = 500 * MILLISECOND_NS
ERASED_RUNS_LIMIT = 256
"""The most runs that one `EraseParts` names."""
QUEUED_LIMIT = 8
"""The most reactions that a join names as queued."""

Vector = Annotated[bytes, msgspec.Meta(max_length=VECTOR_BYTES_LIMIT)]


class FindJoins(msgspec.Struct, frozen=True, array_like=True, tag="joins.find"):
    """Asks which joins accept the result (part) `name` for a key from the reaction `specialist`.

    A join is a reaction that waits for the results of several other reactions to the same entry.
    """

    key: EventKey
    name: Name
    specialist: Name
    task: NameField = ""
    attempt: CountField = 0


class JoinList(msgspec.Struct, frozen=True, array_like=True):
    """The answer to `FindJoins`: the joins that accept the part, each as (name, partition).

    The name is the join's first one (its *origin*), and the partition is the one that handles the
    key for it. `agent` is the one that runs the specialist's attempt, if it has bid for that.
    """

    joins: tuple[tuple[Name, CountField], ...]
    agent: NameField = ""


class AddPart(msgspec.Struct, frozen=True, array_like=True, tag="joins.add"):
    """Asks to add a specialist's result, as a named part, to a join for one version of a key.

    Attributes:
        needs: The version vector with which a copy shows that version, or a later one.
        task: The specialist's task.
        seen: The writes that the join's handler has to see, such as the specialist's.
        author, attempt, agent: As in `Part`.
    """

    origin: Name
    key: EventKey
    version: EventKey
    needs: Vector
    name: Name
    value: bytes
    task: NameField
    seen: Vector
    author: Author = ""
    attempt: CountField = 0
    agent: NameField = ""


class FindQueued(msgspec.Struct, frozen=True, array_like=True, tag="joins.find-queued"):
    """List the reactions other than joins whose handlers have yet to begin for a key."""

    key: EventKey


class QueuedList(msgspec.Struct, frozen=True, array_like=True):
    """The answer to `FindQueued`: the reactions whose handlers have yet to begin for the key."""

    names: Annotated[tuple[Name, ...], msgspec.Meta(max_length=QUEUED_LIMIT)]


class WarnJoin(msgspec.Struct, frozen=True, array_like=True, tag="joins.warn"):
    """Asks to add a warning to the task of a join, a reaction that awaits others' results.

    The join has timed out, and the warning names the reactions that were still queued for its key.
    """

    task: NameField
    queued: QueuedList


class EraseParts(msgspec.Struct, frozen=True, array_like=True, tag="joins.erase"):
    """Asks to delete the parts that some tasks have made or were given, as (key, task) pairs."""

    runs: Annotated[
        tuple[tuple[EventKey, NameField], ...], msgspec.Meta(max_length=ERASED_RUNS_LIMIT)
    ]


class PartsChanged(msgspec.Struct, frozen=True):
    """The answer to `AddPart`, `EraseParts` and `WarnJoin`.

    Attributes:
        is_late: The join would have used this part, but has had its task for this version already.
    """

    is_late: bool = False


JoinRequest = FindJoins | AddPart | EraseParts | FindQueued | WarnJoin


class JoinRequests:
    """Answers the requests about joins and their parts, for the partitions that are led here."""

    def __init__(self, context: LeaderContext, reactions: Reactions, outcomes: Outcomes) -> None:
        self._tasks = context.store.tasks
        self._outcomes = outcomes
        self._partitions = context.partitions
        self._catalogue = context.catalogue
        self._leaders = context.leaders
        self._reactions = reactions

    def add_requests(self, table: RequestTable) -> None:
        """Have these requests answered."""
        for kind in get_args(JoinRequest):
            table.add(kind, self.answer, ANY_MEMBER)

    def answer(
        self, link: bytes, partition: Partition, request: JoinRequest, now: Now
    ) -> msgspec.Struct | None:
        """Return the answer to a request about joins, or None if it cannot be answered yet."""
        if self._reactions.is_declaring:
            return None
        match request:
            case FindJoins():
                return self._find(partition.number, request, now)
            case AddPart():
                return self._add(partition.number, request, now)
            case EraseParts():
                return self._erase(partition.number, request)
            case FindQueued():
                return self._find_queued(partition.number, request.key)
            case WarnJoin():
                names = request.queued.names
                more = ", and perhaps others" if len(names) == QUEUED_LIMIT else ""
                text = (
                    "its time was up while these reactions were still queued for its entry: "
                    f"{', '.join(names)}{more}; give them more slots, or a longer within="
                )
                self._warn(partition.number, request.task, text, now)
                return PartsChanged()

    def _warn(self, partition: int, task: str, text: str, now: Now) -> None:
        found = self._tasks.get(task)
        is_join = found is not None and found.partition == partition and found.bounds.event
        if found is not None and is_join and text not in steps_of(found).status.warnings:
            self._partitions.change(partition)
            self._outcomes.warn(found, (text,), now)

    def _find_queued(self, partition: int, key: str) -> QueuedList:
        names = []
        for share in self._reactions.of_partition(partition):
            if share.terms.parts or (state := share.get(key)) is None:
                continue
            task = self._tasks.get(state.task) if state.is_running else None
            is_unbegun = task is not None and task.current is None and not task.may_have_begun
            if is_unbegun or state.needs_task:
                names.append(share.terms.name)
        return QueuedList(tuple(names[:QUEUED_LIMIT]))

    def _find(self, partition: int, request: FindJoins, now: Now) -> JoinList:
        shares, key = self._reactions.of_partition(partition), request.key
        joins = [it for it in shares if it.terms.takes(key, request.name)]
        own = next((it for it in shares if it.origin == request.specialist), None)
        is_starting = own is not None and now.monotonic_ns - own.led_since < STARTING_NS
        if is_starting and (not joins or self._catalogue.lacks_specs):
            raise Refused("Busy", f"the joins of {key} may not have been declared yet", RETRY_NS)
        count, task = self._leaders.count, self._tasks.get(request.task)
        attempt = None if task is None else task.attempt(request.attempt)
        agent = winner_of(attempt) if attempt is not None and attempt.award else ""
        return JoinList(
            tuple([(it.origin, partition_of_key(it.origin, key, count)) for it in joins]),
            agent[:NAME_LIMIT],
        )

    def _add(self, partition: int, request: AddPart, now: Now) -> PartsChanged | None:
        reactions, key = self._reactions, request.key
        if partition_of_key(request.origin, key, self._leaders.count) != partition:
            raise Refused("InvalidInput", "a part was sent to another partition than its key's")
        try:
            check_value(msgspec.Raw(request.value))
        except NotAValue as error:
            raise Refused("InvalidInput", f"the part {request.name!r}: {error}") from None
        share = reactions.shares.get(request.origin, {}).get(partition)
        if share is None or not share.terms.takes(key, request.name):
            text = f"the join {request.origin} is being declared or changed"
            raise Refused("Busy", text, RETRY_NS)
        version = reactions.version_after(key, request.needs, now)
        if version is None or not reactions.look_now(share, key, now):
            return None
        state = share.get(key)
        if state is None or version.digest.hex() != request.version:
            return PartsChanged()  # The entry has changed, or is not selected.
        wait = state.wait or Wait(now.latest_wall_ns // MILLISECOND_NS, version=version.digest)
        first = next((part for part in wait.parts if part.name == request.name), None)
        takes_over = first is not None and _has_fallen_back(first, request)
        if first is not None and _displaces(first, request) and not takes_over:
            self._note_displaced(share, key, state, first, now)
        if not state.is_due:
            is_wanted = takes_over or request.name in lacking(share.terms, state.wait)[0]
            return PartsChanged(state.recent[-1:] == (version.digest,) and is_wanted)
        if first is None or takes_over:
            others = tuple([part for part in wait.parts if part is not first])
            self._store(share, state, replace(wait, parts=others), request)
            reactions.look_now(share, key, now)
        return PartsChanged()

    def _note_displaced(
        self, share: Share, key: str, state: KeyState, part: Part, now: Now
    ) -> None:
        """Have a join warned, now or when it begins, that a restricted author's part has won."""
        assert state.wait is not None, "it has that part"
        parts = [replace(it, has_displaced=True) if it is part else it for it in state.wait.parts]
        state.wait = replace(state.wait, parts=tuple(parts))
        self._partitions.change(share.partition)
        share.put(key, state)
        if not state.is_due:
            self._warn(share.partition, state.task, displaced(part), now)

    def _store(self, share: Share, state: KeyState, wait: Wait, request: AddPart) -> None:
        maker = request.author, request.attempt, request.agent
        parts = (*wait.parts, Part(request.name, request.task, len(request.value), *maker))
        if len(parts) > PARTS_LIMIT:
            return  # No join waits for more, so this one is about to run.
        if (size := sum([part.size for part in parts])) > PARTS_BYTES:
            raise Refused(
                "TooLarge",
                f"with the part {request.name!r}, the parts of {request.key} would have "
                f"{size_text(size, PARTS_BYTES)}, and their limit is {size_text(PARTS_BYTES)}: "
                "store it as a blob, and contribute the reference",
            )
        self._leaders.require_space((share.partition,))
        self._partitions.change(share.partition)
        state.wait = replace(wait, parts=parts)
        state.seen = extended(state.seen, joined(request.seen))
        share.put(request.key, state)
        share.waits.put_part(request.key, request.name, request.value)

    def _erase(self, partition: int, request: EraseParts) -> PartsChanged:
        for share in self._reactions.of_partition(partition):
            for key, task in request.runs if share.terms.parts else ():
                if (state := share.get(key)) is None or (wait := state.wait) is None:
                    continue
                was_given = state.task == task and state.recent[-1:] == (wait.version,)
                parts = () if was_given else tuple([it for it in wait.parts if it.task != task])
                if parts != wait.parts:
                    self._partitions.change(partition)
                    state.wait = replace(wait, parts=parts) if parts else None
                    share.put(key, state)
                    share.note_changed(key)
                    self._reactions.touch((share,))
        return PartsChanged()


def _has_fallen_back(first: Part, request: AddPart) -> bool:
    """Return whether the task that has made a part now runs at another agent."""
    is_later = first.task == request.task and first.attempt < request.attempt
    return is_later and bool(first.agent) and request.agent not in ("", first.agent)


def _displaces(first: Part, request: AddPart) -> bool:
    """Return whether a restricted author's part is in the place of an unrestricted one's."""
    is_unrestricted = bool(request.author) and not request.author.startswith(RESTRICTED_AUTHOR)
    return is_unrestricted and first.author.startswith(RESTRICTED_AUTHOR)
