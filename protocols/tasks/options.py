"""A task's options, in the three formats that peers send and store.

A `TaskSpec` is what a caller submits. A `Call` is what a handler's peer sends to the parent's
leader, which makes a `TaskSpec` of it again. An `Envelope` is what the leader stores, with the
skill's defaults filled in. `Call` and `Envelope` are encoded as arrays, so a new field goes at the
end and has a default.

An option has the same name in each format, and is copied by that name. The code that converts one
format to another names only the fields whose values change.
"""

from collections.abc import Callable
from operator import attrgetter
from typing import Annotated, Any, TypeVar

import msgspec

from mesh.definitions.limits import DURATION_LIMIT_MS, Tags, fault_of_tags
from mesh.definitions.quantities import size_text
from mesh.definitions.sensitive_spans import SPANS_BYTES
from protocols.signals import VectorField
from protocols.sources import SourcesField
from protocols.tasks.bounds import BidLimits, Bounds, Budget, CauseField, Terms, Worth
from protocols.tasks.messages import KeyField, SpansField, TagsField, VersionField
from protocols.tasks.parameters import EXCLUSIVE_LIMIT
from protocols.tasks.skill_specs import LABEL_LIMIT, REQUIRES_LIMIT, fault_of_backoff
from protocols.trace_context import TRACESTATE_LIMIT
from protocols.wire import NAME_LIMIT, CountField, NameField

Target = TypeVar("Target", bound=msgspec.Struct)

QUEUE = "queue"
"""The strategy in the envelope of a queue's task. No caller can name it."""
TRACE_LIMIT = 64
NUMBER_LIMIT = DURATION_LIMIT_MS
"""The limit on milliseconds, priorities and weights, far below where arithmetic overflows."""


class VoterTerms(msgspec.Struct, frozen=True, array_like=True):
    """What the voters of a ballot inherit from the task that holds the vote.

    Attributes:
        budgets: The budgets that pay for the voters.
        meter: Unused. It keeps its place in signed questions and in messages.
        asker: The task to which the voters report what they spend, or "".
        marks: Digests of the task, its owner and its chains, by which an erasure finds the ballot.
    """

    cause: CauseField = b""
    budgets: tuple[Budget, ...] = ()
    meter: NameField = ""
    asker: Annotated[str, msgspec.Meta(max_length=64)] = ""
    marks: tuple[bytes, ...] = ()


class TaskSpec(msgspec.Struct, frozen=True):
    """A task as a client submits it: the envelope without the fields that the leader sets.

    Durations are in milliseconds, 0 for none. If `retries` is -1, the skill's value is used.
    `to` (strategy ``direct``) is a peer id, or an empty string of bytes.
    """

    skill: str
    input: msgspec.Raw
    version: str = ""
    """If empty, the newest version that any peer hosts is used."""
    key: str = ""
    """Idempotency key; the task id is then H(space, key)."""
    strategy: str = "auction"
    to: bytes = b""
    timeout_ms: int = 0
    deadline_ms: int = 0
    retries: int = -1
    priority: int = 0
    weight_us: int = 0
    """The caller's estimate of the duration, for longest-first scheduling; 0 if unknown."""
    budget: int = 0
    traceparent: str = ""
    parent: str = ""
    depth: int = 0
    space: str = "default"
    principal: str = ""
    requires: tuple[str, ...] = ()
    """Labels that the executing peer must have, in addition to those that the skill requires."""
    exclusive: str | None = None
    """At most one attempt under this key has a valid lease at a time. "" means the task's id."""
    submitter: str = ""
    """Tasks of one submitter share a lane in the queue. A principal, if set, takes its place."""
    tracestate: str = ""
    backoff: tuple[int, ...] = ()
    """The first delay (ms), growth factor (thousandths), longest delay (ms); empty: the skill's."""
    attempt: int = 0
    """The attempt at `parent` whose handler submits it; 0 for the newest one here."""
    place: str = ""
    """The call's place in that handler. If empty, it is numbered among identical calls."""
    fresh: bool = False
    """Do not reuse the child that an earlier attempt created for this call."""
    terms: Terms | None = None
    fingerprint: bytes = b""
    """The fingerprint of the step at `place`."""
    id: str = ""
    """Set only by peers, when the id is fixed before the task is accepted."""
    stands_for: str = ""
    """Set only by peers; see `Envelope`."""
    tags: Tags = ()
    is_one_way: bool = False
    """The calling handler goes on without waiting for it."""
    submitted_by: str = ""
    """Set only by peers; see `Envelope`."""
    token_budget: Budget | None = None
    """The principal's budget, from a token. With a token, the budget in `terms` is the run's."""
    sensitive: bytes = b""
    states_priority: bool | msgspec.UnsetType = msgspec.UNSET
    """A child's `priority` of 0 is meant, so it does not inherit that of its parent."""
    own_entry: bytes | msgspec.UnsetType = msgspec.UNSET
    """Below a reaction, the encoded `SeenEntry` of the calling task."""
    is_version_chosen: bool | msgspec.UnsetType = msgspec.UNSET
    """Set only by peers: the caller named no `version`, and its peer has filled that in."""
    is_version_implied: bool | msgspec.UnsetType = msgspec.UNSET
    """The caller passed a function, whose `version` gives way to a lower current version."""
    voter: VoterTerms | msgspec.UnsetType = msgspec.UNSET
    """Set only by peers, for a voter's answer."""
    vector: VectorField | msgspec.UnsetType = msgspec.UNSET
    """Set only by peers: what the clients of the caller's peer have written."""
    shared_key: bool | msgspec.UnsetType = msgspec.UNSET
    """Its key may join another principal's task; see `lifecycle/private_keys.py`."""


class Call(msgspec.Struct, frozen=True, array_like=True):
    """A handler's call of a child task: the `TaskSpec` fields that the child does not inherit."""

    skill: NameField
    input: msgspec.Raw
    version: VersionField = ""
    key: KeyField = ""
    strategy: Annotated[str, msgspec.Meta(max_length=16)] = "auction"
    to: Annotated[bytes, msgspec.Meta(max_length=32)] = b""
    timeout_ms: CountField = 0
    deadline_ms: CountField = 0
    retries: Annotated[int, msgspec.Meta(ge=-1, le=2**40)] = -1
    priority: Annotated[int, msgspec.Meta(ge=-(2**40), le=2**40)] = 0
    weight_us: CountField = 0
    traceparent: Annotated[str, msgspec.Meta(max_length=64)] = ""
    tracestate: Annotated[str, msgspec.Meta(max_length=TRACESTATE_LIMIT)] = ""
    requires: Annotated[tuple[NameField, ...], msgspec.Meta(max_length=16)] = ()
    exclusive: Annotated[str, msgspec.Meta(max_length=256)] | None = None
    backoff: Annotated[tuple[CountField, ...], msgspec.Meta(max_length=3)] = ()
    """The first delay (ms), growth factor (thousandths), longest delay (ms); empty: the skill's."""
    budget: CountField = 0
    terms: Terms | None = None
    tags: TagsField = ()
    """The child's own tags, which are merged over those of its parent."""
    is_one_way: bool = False
    sensitive: SpansField = b""
    states_priority: bool = False
    own_entry: CauseField = b""
    is_version_implied: bool = False
    shared_key: bool = False


class StatedOptions(msgspec.Struct, frozen=True, array_like=True):
    """Which options and labels a caller set explicitly. They stay if the skill version changes."""

    timeout: bool = False
    retries: bool = False
    backoff: bool = False
    requires: tuple[str, ...] = ()
    function: bool = False
    """It passed a decorated function, and did not name that function's version."""
    shared_key: bool = False
    """Recorded only for the call of an actor, whose own partition looks the key up later."""


class Envelope(msgspec.Struct, frozen=True, array_like=True):
    """A task's stored options, which tasks submitted alike share. A duration of 0 means none."""

    skill: str
    version: str
    strategy: str
    to: bytes
    timeout_ms: int
    deadline_wall_ns: int
    retries: int
    priority: int
    budget: int
    traceparent: str
    parent: str
    depth: int
    space: str
    principal: str
    requires: tuple[str, ...] = ()
    """The labels that a peer needs to run it: those that the call and the skill require."""
    submitter: str = ""
    """The owner of its lane in the queue: the principal, or the client's process."""
    exclusive: str | None = None
    """The key of an exclusive task ("" means its id), or None for any other task."""
    tracestate: str = ""
    backoff: tuple[int, ...] = ()
    """The first delay (ms), growth factor (thousandths), longest delay (ms); empty: the default."""
    is_workflow: bool = False
    """Steps that finished in an earlier attempt are replayed, however that attempt ended."""
    bounds: Bounds | None = None
    is_version_open: bool = False
    """Its caller named no version, so it may move to another until it has recorded a step."""
    stands_for: str = ""
    """The id of a task in another partition whose end it shares, instead of running."""
    tags: Tags = ()
    """Its own tags, and those that it has inherited."""
    retention_ms: int = 0
    """How long it is kept after its end, or 0 for the mesh's default."""
    submitted_by: str = ""
    """The person and the token that started its run, or "" if no token did."""
    mesh_version: int = 0
    """The mesh version in which a workflow's history began, or 0 if that was before version 9."""
    sensitive: bytes = b""
    """The spans of its run's sensitive values in the input; see `sensitive_spans.py`."""
    bid_limits: BidLimits | None = None
    queue_age_ms: int = 0
    """It expires if it has not started after waiting for this long."""
    cause: CauseField = b""
    stated: StatedOptions | None = None
    """None if its caller gave none of them, or if it was accepted before mesh version 9."""
    worth: Worth | None = None
    """What its caller has said that time and errors are worth."""
    vector: VectorField = b""
    """The blackboard's writes that it has to see (`protocols/board_vectors.py`). It grows."""
    sources: SourcesField = ()
    """The parties that its result relies on. It grows, and is empty unless a voter awaits it."""

    @property
    def is_version_implied(self) -> bool:
        """Whether the version comes from a function that the caller passed, and was not named.

        Until it has steps, such a task may move to a lower current version, but to no other.
        """
        return self.stated is not None and self.stated.function

    @property
    def may_change_version(self) -> bool:
        """Whether the caller named no version, so that the task may move to another version."""
        return self.is_version_open or self.is_version_implied


def leaves_version_open(spec: TaskSpec) -> bool:
    """Return whether a task's caller has named no version."""
    return not spec.version or spec.is_version_chosen is True


def stated_in(spec: TaskSpec, shared_key: bool) -> StatedOptions | None:
    """Return which options the caller set explicitly (`Envelope.stated`), or None for none."""
    function, retries = spec.is_version_implied is True, spec.retries >= 0
    if not (function or shared_key or spec.timeout_ms or retries or spec.backoff or spec.requires):
        return None
    return StatedOptions(
        spec.timeout_ms > 0, retries, bool(spec.backoff), spec.requires, function, shared_key
    )


def with_fixed_version(stated: StatedOptions | None) -> StatedOptions | None:
    """Return `stated` without the flag that the version comes from the caller's function."""
    return stated and msgspec.structs.replace(stated, function=False)


def fault_of_bid_limits(spec: TaskSpec) -> tuple[str, str] | None:
    """Return the refusal of a task that limits bids but is not placed by auction, or None."""
    if spec.terms is None or spec.terms.bid_limits is None:
        return None
    if spec.strategy != "auction":
        return "InvalidInput", (
            "max_cost and min_confidence limit bids, which only an auction has: leave out `to` "
            "and `strategy`"
        )
    return None


def fault_of_queue_options(spec: TaskSpec) -> tuple[str, str] | None:
    """Return the kind and message of the refusal if a queue's task has options for placement.

    A queue's tasks go to whoever takes them, so they cannot name a peer, a strategy, an exclusive
    key or limits on bids. Return None if the task has none of these.
    """
    has_bid_limits = spec.terms is not None and spec.terms.bid_limits is not None
    if spec.strategy != "auction" or spec.exclusive is not None or has_bid_limits:
        return "InvalidInput", (
            f"{spec.skill} is a queue, whose tasks go to whoever takes them: leave out "
            "`to`, `strategy`, `exclusive`, `max_cost` and `min_confidence`"
        )
    return None


def converter(source: type[msgspec.Struct], target: type[Target]) -> Callable[..., Target]:
    """Return a function that makes a `target` of a `source`, copying the fields that both have.

    Its keyword arguments set further fields, or replace copied ones.
    """
    names = [name for name in target.__struct_fields__ if name in source.__struct_fields__]
    values_of = attrgetter(*names)

    def convert(given: msgspec.Struct, /, **changes: Any) -> Target:
        return target(**dict(zip(names, values_of(given), strict=True), **changes))

    return convert


call_of = converter(TaskSpec, Call)
spec_of = converter(Call, TaskSpec)
envelope_of = converter(TaskSpec, Envelope)


def likeness_of(spec: TaskSpec) -> tuple[object, ...]:
    """Return the options that must be equal for two tasks to share one stored `Envelope`.

    The trace context comes first.
    """
    # This runs for every task, and is twice as fast as reading the fields by name.
    return (
        spec.traceparent,
        spec.skill, spec.version, spec.strategy, spec.to, spec.timeout_ms, spec.deadline_ms,
        spec.retries, spec.priority, spec.budget, spec.parent, spec.depth,
        spec.space, spec.principal, spec.requires, spec.submitter, spec.exclusive, spec.tracestate,
        spec.backoff, spec.terms, spec.stands_for, spec.tags, spec.is_one_way, spec.submitted_by,
        spec.token_budget, spec.sensitive, spec.is_version_chosen, spec.own_entry,
        spec.is_version_implied, spec.voter, spec.vector, spec.shared_key,
    )  # fmt: skip


def fault_of_options(spec: TaskSpec) -> tuple[str, str] | None:
    """Return the kind and message of the refusal if an option is invalid, or else None."""
    numbers = (spec.timeout_ms, spec.deadline_ms, spec.depth, spec.budget, abs(spec.priority))
    if (
        max(len(spec.space), len(spec.principal), len(spec.submitter), len(spec.submitted_by))
        > NAME_LIMIT
        or max(len(spec.parent), len(spec.traceparent)) > TRACE_LIMIT
        or len(spec.tracestate) > TRACESTATE_LIMIT
    ):
        return (
            "TooLarge",
            "a name or trace id is too long: a space, principal or submitter can have "
            f"{NAME_LIMIT} characters, a parent or traceparent {TRACE_LIMIT}, and a tracestate "
            f"{TRACESTATE_LIMIT}",
        )
    if min(numbers) < 0 or max(numbers) > NUMBER_LIMIT:
        return (
            "InvalidInput",
            f"a duration or number is out of range: it must be from 0 to {NUMBER_LIMIT}, with "
            "durations in milliseconds",
        )
    if spec.exclusive is not None and len(spec.exclusive.encode()) > EXCLUSIVE_LIMIT:
        return (
            "TooLarge",
            f"the key of an exclusive task is over the limit of {EXCLUSIVE_LIMIT} bytes",
        )
    if len(spec.sensitive) > SPANS_BYTES:
        return "TooLarge", f"the spans of an input are over the limit of {size_text(SPANS_BYTES)}"
    if spec.backoff and (fault := fault_of_backoff(spec.backoff)):
        return "InvalidInput", fault
    if spec.tags and (bad_tags := fault_of_tags(spec.tags)):
        return "InvalidInput", bad_tags
    if spec.requires and (
        len(spec.requires) > REQUIRES_LIMIT
        or any(not 0 < len(label) <= LABEL_LIMIT for label in spec.requires)
    ):
        return "TooLarge", (
            f"a task can require at most {REQUIRES_LIMIT} labels, each of 1 to {LABEL_LIMIT} "
            "characters"
        )
    return None
