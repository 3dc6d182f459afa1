"""The messages of the local protocol, for clients and workers alike.

Each message is a map with a ``type``; on the socket it is MessagePack behind a
four-byte big-endian length. Maps, not arrays, so that any language can speak
it. Durations are milliseconds and 0 means none, unless a name says otherwise.
Peers are named by their text id (see ``mesh peers``).

`Raw` fields hold one encoded value each, which is passed through and never
decoded on the way.
"""

import re
from typing import Annotated

import msgspec

from mesh.definitions.extra_costs import Extras
from mesh.definitions.limits import AMOUNT_LIMIT, LOCAL_MESSAGE_LIMIT, VALUE_LIMIT
from mesh.definitions.selection import Siblings
from mesh.definitions.topic_format import TopicEvent
from mesh.local.grants import Grant

PROTOCOL = 1
"""The version of this protocol; a peer and its clients must agree on it."""
HISTORY_VERSION = 16
"""The newest mesh version whose histories the workers of this release can replay."""
OLDEST_RELEASE = (0, 8)
"""The oldest release whose peers the clients and workers of this one can use."""
INCOMPLETE = "Incomplete"
"""The `error_kind` of a task that is done, but lacks parts of its result."""
MESSAGE_LIMIT = LOCAL_MESSAGE_LIMIT
INPUT_LIMIT = VALUE_LIMIT

NIL = msgspec.Raw(b"\xc0")
Amounts = Annotated[
    tuple[Annotated[int, msgspec.Meta(ge=0, le=AMOUNT_LIMIT)], ...],
    msgspec.Meta(min_length=4, max_length=4),
]
"""Tokens, billionths of a dollar, calls and milliseconds. In a limit, `AMOUNT_LIMIT` means that the
unit is unlimited."""


class LocalMessage(msgspec.Struct, frozen=True, omit_defaults=True, tag_field="type", kw_only=True):
    """The base of all local messages."""


# Both roles say hello first.


class Hello(LocalMessage, frozen=True, tag="hello"):
    """The first message. `role` is ``client`` or ``worker``; `name` is for people."""

    role: str
    protocol: int = PROTOCOL
    name: str = ""
    pid: int = 0
    token: str | None = None
    """An access token. The peer then restricts the connection to what the token grants."""
    voter: tuple[str, int] | None = None
    """The task and the attempt of the voter whose command runs this client."""
    typed_values: bool = False
    """Whether the sender can decode the extensions of `typed_values.py`. Otherwise it is sent their
    plain form."""


class Welcome(LocalMessage, frozen=True, tag="welcome"):
    """The peer's answer to `Hello`.

    A peer always sets `terms`, `retires`, `quotes`, `resizes`, `limits` and `typed_values`, as
    the reference of this protocol promises. It gives a grant in three fields, where every release
    looks for it.
    """

    peer: str
    name: str
    mesh: str
    boot: int
    version: str
    protocol: int = PROTOCOL
    labels: list[str] = []
    """The peer's own labels, without those that its agents add."""
    left: bool = False
    """Whether the peer has left the mesh, so that another peer has newer information."""
    terms: bool = False
    """Whether the peer enforces the `Terms` of tasks."""
    hint: str = ""
    """The suffix that a client appends to the keys that it generates, after `DRAWN_MARK`. See
    `Submit`."""
    grant: Grant | None = None
    """The grant of the token in `Hello`, without the parts that `whole_grant` and `rights` add."""
    retires: bool = False
    """Whether the peer understands `Alive`."""
    quotes: bool = False
    """Whether the peer asks agents for quotes."""
    resizes: bool = False
    """Whether the peer understands `Resize`."""
    limits: bool = False
    """Whether the peer understands `concurrency`, `per` and `queue_age_ms` in a skill's schema."""
    whole_grant: Grant | None = None
    """The grant with its prefixes of the blackboard."""
    rights: dict[str, tuple[str, ...]] = {}
    """The grant's `LATER_FIELDS`."""
    typed_values: bool = False
    """Whether the peer accepts typed values."""

    @property
    def is_too_old(self) -> bool:
        """Whether the peer's release is before `OLDEST_RELEASE`.

        Uninstalled source has no release number, and is not too old.
        """
        number = re.match(r"(\d+)\.(\d+)", self.version)
        return number is not None and (int(number[1]), int(number[2])) < OLDEST_RELEASE


class Refused(LocalMessage, frozen=True, tag="refused"):
    """A request was refused and changed nothing. With `request` 0, the connection is refused.

    `retry_after_ms` is -1 where trying again cannot help. `index` names the
    offending input of a batch, or is -1. The one exception is the kind ``Unconfirmed``: the
    tasks may have been accepted, and submitting them again with the same keys is safe.
    """

    request: int
    kind: str
    message: str
    retry_after_ms: int = -1
    index: int = -1
    hint: str = ""
    """With ``Unavailable``: the connection's hint, for a partition that the peer reaches if any."""
    local_hint: str = ""
    """With ``Unavailable``: the hint for keys that are submitted with `Submit.local`."""
    unaccepted: tuple[int, ...] = ()
    """With ``Unconfirmed``: the indexes of the inputs on which this submission had no effect."""


# Work: from clients, and from handlers that call other skills.


class Terms(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The start time, budget and limits of tasks, as in `Options`. `at_ms` counts from 1970."""

    delay_ms: int = 0
    at_ms: int = 0
    budget: Amounts | None = None
    ask: bool = False
    repeats: int = 0
    depth: int = 0
    max_cost: int | msgspec.UnsetType = msgspec.UNSET
    min_confidence: int | msgspec.UnsetType = msgspec.UNSET
    usd_per_second: int | msgspec.UnsetType = msgspec.UNSET
    usd_per_error: int | msgspec.UnsetType = msgspec.UNSET
    after: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET


class Submit(LocalMessage, frozen=True, tag="submit"):
    """Submits one task per input, all or none.

    `keys` and `weights_us` are either empty or have one item per input.

    A key that ends with `DRAWN_MARK` and a hint was generated by the client, and the hint chooses
    its partition. Any other key is a caller's, and is hashed to its partition.
    """

    request: int
    skill: str
    inputs: list[msgspec.Raw]
    version: str = ""
    keys: list[str] = []
    weights_us: list[int] = []
    strategy: str = "auction"
    to: str = ""
    timeout_ms: int = 0
    deadline_ms: int = 0
    retries: int = -1
    priority: int = 0
    budget: int = 0
    traceparent: str = ""
    parent: str = ""
    depth: int = 0
    space: str = "default"
    principal: str = ""
    requires: list[str] = []
    exclusive: str | None = None
    tracestate: str = ""
    backoff: list[int] = []
    """The first delay in ms, the growth in thousandths, and the longest delay in ms. If it is
    empty, the skill's own policy applies."""
    attempt: int = 0
    """The attempt at `parent` that submits; 0 for the newest one at this peer."""
    places: list[str] = []
    """The places of these calls in the submitting handler: empty, or one per input."""
    fresh: bool = False
    """Whether to start new tasks, instead of reusing the children of an earlier attempt."""
    again: bool = False
    """Whether these tasks may have been accepted before, through this peer or another one."""
    homes: list[str] = []
    """With `again`, the ids of the peers that may have accepted the tasks, even if they are
    away."""
    awaited: bool = False
    """Whether the submitter keeps the inputs, awaits the results, and submits again if its peer
    dies."""
    terms: Terms | None = None
    fingerprints: list[str] = []
    """The fingerprints of the steps at `places`: empty, or one per input."""
    local: bool = False
    """Whether to accept the tasks in the peer's local store. Their keys have its local hint, and
    are never submitted to another peer."""
    wait_ms: int = 0
    """The longest that the peer may wait for a partition without a leader. With 0, the peer
    decides."""
    tags: dict[str, str] = {}
    detached: bool = False
    """Do not follow these tasks or report their ends, until the client sends `Attach` for them."""
    is_one_way: bool = False
    """Whether the handler goes on without waiting for these tasks, so that they begin a new chain
    of actors' calls."""
    spans: list[bytes] = []
    """Each task's `LocalJob.sensitive`: empty, or one per input."""
    states_priority: bool = False
    """Whether a child's `priority` of 0 is explicit, so that it does not inherit its parent's."""
    own_entry: bytes = b""
    """Below a reaction, the encoded `SeenEntry` of the calling task."""
    is_version_implied: bool = False
    """The caller passed a function, whose `version` gives way to a lower current version."""
    script: list[int] = []
    """The `Register.script` of the function that the caller passed, or of the named skill if the
    caller's process hosts it."""
    shared_key: bool = False
    """A child's key may join another principal's task, although one of the two is a token's."""
    followed: bool = False
    """Whether the submitter waits for the result anyway, so that the acceptance may share a later
    commit."""


class Accepted(LocalMessage, frozen=True, tag="accepted"):
    """The submitted tasks are on a peer's disk. `tasks` has their ids, in the inputs' order."""

    request: int
    tasks: list[str]
    custodian: str = ""
    """For handlers, an opaque name of the tasks' leader. It stays the same after a failover, and
    `SettledTask` repeats it."""
    copies: int = 1
    """The number of disks that the tasks are on."""
    hint: str = ""
    """The connection's new hint, if it has changed since the peer last told it."""
    detached: bool = False
    """Whether the peer has accepted the tasks as detached, and so will not report their ends."""
    batch_hint: str = ""
    """After several detached tasks: a hint for one more batch, which spreads the batches."""
    output_schema: str = ""
    """The JSON Schema of the skill's results, only if they can hold a decimal."""


class SettledTask(msgspec.Struct, frozen=True, omit_defaults=True):
    """The final record of a task that has ended, as a peer sends it to a client.

    `state` is done, failed, cancelled, expired or dead. Callers see the record as an `Outcome`.
    """

    task: str
    state: str
    value: msgspec.Raw = NIL
    error_kind: str = ""
    error_message: str = ""
    attempts: int = 0
    incomplete: bool = False
    producer: str = ""
    confidence: int = -1
    elapsed_us: int = 0
    custodian: str = ""
    """The task's leader, as the `Accepted` message named it."""
    warnings: tuple[str, ...] = ()
    opinion: bytes = b""
    """For a child task, a digest that is equal for all results that are copies of one opinion."""


class Settled(LocalMessage, frozen=True, tag="settled"):
    """Reports the ends of tasks that this connection has submitted or attached to."""

    tasks: list[SettledTask]


class Attach(LocalMessage, frozen=True, tag="attach"):
    """Subscribes to the ends of tasks that anyone has submitted. The answer is `Attached`."""

    request: int
    tasks: list[str]


class Attached(LocalMessage, frozen=True, tag="attached"):
    """The answer to `Attach`. `unknown` lists the tasks that certainly do not exist."""

    request: int
    unknown: list[str] = []


class Cancel(LocalMessage, frozen=True, tag="cancel"):
    """Stop a task wherever it runs; answered by `Answer` with {"task", "state"}."""

    request: int
    task: str
    reason: str = "cancelled by the caller"
    force: bool = False
    """Whether a workflow ends at once, without its undo steps."""
    gives_up: bool = False
    """Whether the caller only stops waiting, so that an actor's turn goes on for the other calls
    that it has taken by steering."""


class Ask(LocalMessage, frozen=True, tag="ask"):
    """A request that `verb` names. The peer replies with `Answer`.

    docs/reference/local-protocol.md lists the verbs.
    """

    request: int
    verb: str
    arguments: msgspec.Raw = NIL
    job: int = 0
    """The job whose handler asks, if that is known. Only a worker's supervisor reads it."""


class Answer(LocalMessage, frozen=True, tag="answer"):
    """The answer to `Ask` or `Cancel`: an encoded value."""

    request: int
    value: msgspec.Raw
    is_board_stale: bool = False
    """The value was read from a copy of the blackboard that may be behind."""
    warnings: tuple[str, ...] = ()
    """Advice for the program's author."""


class Watch(LocalMessage, frozen=True, tag="watch"):
    """Subscribes to one task's progress and log lines, or to all events if `task` is ""."""

    request: int
    task: str = ""


class EventSeen(LocalMessage, frozen=True, tag="event"):
    """One event, as docs/reference/events.md describes it."""

    request: int
    event: msgspec.Raw


class Ping(LocalMessage, frozen=True, tag="ping"):
    """Checks that the peer's loop runs, because a stopped process keeps its socket open."""

    request: int
    job: int = 0
    """A worker asks how long this exclusive job may still run. Its `request` is then negative."""


class Pong(LocalMessage, frozen=True, tag="pong"):
    """The answer to `Ping`. While the peer `is_moving` data over a slow line, it may be slower."""

    request: int
    is_moving: bool = False
    lease_ms: int = -1
    """How long the job of the ping may still run, or -1 if it names none."""


# Workers.


class QuoteDeclaration(msgspec.Struct, frozen=True, kw_only=True):
    """The inputs that a quote handler takes (None for all), and how long it may run."""

    inputs: list[str] | None = None
    timeout_ms: int = 2000


class SkillDeclaration(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The description of one skill, which a worker sends to its peer to register the skill.

    The schemas are JSON Schemas as JSON text. ``{}`` accepts any value.
    """

    name: str
    version: str = "1"
    input_schema: str = "{}"
    output_schema: str = "{}"
    slots: int = 1
    timeout_ms: int = 0
    retries: int = 2
    description: str = ""
    inline: bool = False
    """Whether the peer may run the skill in its own process."""
    requires: list[str] = []
    """The labels that a peer must have to run the skill."""
    quote: QuoteDeclaration | None = None
    """Set if the agent bids for each task. It is asked by a job with a negative number."""
    default_slot: bool = False
    """Whether the skill has one slot only because its author has not chosen a number."""
    stated_retries: bool = False
    """Whether the skill's author has set `retries` explicitly, although to the default number."""
    siblings: tuple[Siblings, ...] = ()
    """The skill's reactions and subscriptions that have to wait while a similar one is no longer
    declared, because they may be that one renamed."""


class Register(LocalMessage, frozen=True, tag="register"):
    """A worker offers the skills of an agent.

    `memory` is how many bytes the agent may hold, 0 for no limit of its own. With `more`,
    other agents of this worker follow.
    """

    agent: str
    skills: list[SkillDeclaration]
    memory: int = 0
    more: bool = False
    labels: list[str] = []
    """The labels that the peer has for as long as it hosts this agent."""
    returns: bool = False
    """Whether this worker understands `Return`."""
    replays: bool = False
    """Whether this worker understands `Replay`."""
    code: str = ""
    """A digest of the source that this worker has loaded."""
    abandons: bool = False
    """Whether this worker understands `Overdue`."""
    mesh_version: int = 0
    """The newest mesh version whose histories this worker can replay.

    It is 0 for a worker that numbers its steps in its own way.
    """
    embedded: bool = False
    """Whether this worker is part of an application, so that its attempts are not blamed if it
    exits."""
    source: str = ""
    """The file that defines the agent."""
    handlers: dict[str, int] = {}
    """A checksum of each handler's code, by ``name@version``. A worker that sends these understands
    `Rival`."""
    script: list[int] = []
    """Numbers that identify the agent's script. Two agents from the same script share one of
    them."""
    beats: bool = False
    """This worker sends `Waiting` every second while it has jobs, even if none of them waits."""


class Rival(LocalMessage, frozen=True, tag="rival"):
    """Tells an embedded worker that another agent has other code for some of its skills."""

    skills: list[str]
    agent: str
    source: str
    pid: int


class SkillPrice(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """An agent's price for one task of a skill. With the defaults, it costs nothing."""

    name: str
    version: str = "1"
    duration_us: int = 0
    """The estimated duration, or 0 to use the one that the peer has measured."""
    cost: int = 0
    """The cost in millionths of the unit of account. One unit weighs as much as one second."""
    confidence: int = 1_000_000
    """The agent's confidence, in millionths."""
    usd: int = 0
    """The price in billionths of a dollar."""
    category: str = ""


class Price(LocalMessage, frozen=True, tag="price"):
    """An agent's prices for all of its skills, which are valid for `valid_ms`.

    With a `fault`, the agent could not be asked, and the text says why.
    """

    agent: str
    prices: list[SkillPrice]
    valid_ms: int
    fault: str = ""


class Health(LocalMessage, frozen=True, tag="health"):
    """Reports whether an agent can work. `sick` is the reason why it cannot, or else empty.

    A report holds until the next one. It also counts if it arrives before the agent's `Register`.
    """

    agent: str
    sick: str = ""


class WorkflowProgress(msgspec.Struct, frozen=True, omit_defaults=True):
    """What an attempt at a workflow is told of the earlier ones, besides their steps.

    Attributes:
        seen: one more than the number of ends that the handler had dealt with when it was last
            suspended; 0 where it never was.
        parts: how many parts of its stream are stored.
        is_redriven: some steps were made anew, so the order of the history has changed.
        memory: a snapshot of its actor's memory, if the attempt may defer its memory steps.
        mesh_version: the mesh version in which its history began, or 0 if that was before 9.
        needed_version: the `Register.mesh_version` that a worker needs to read this history.
    """

    seen: int = 0
    parts: int = 0
    is_redriven: bool = False
    memory: bytes = b""
    mesh_version: int = 0
    needed_version: int = 0


class WorkflowReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """What an attempt at a workflow reports with its end, as in `protocols.tasks.messages`."""

    warnings: list[str] = []
    causes: list[str] = []
    objection: str = ""
    is_compensating: bool = False
    version: str = ""
    first_part: int = 0
    parts: msgspec.Raw = NIL
    recording_us: int = 0
    deferred: bytes = b""
    partial: tuple[str, bytes, list[str]] | None = None
    outage: tuple[str, str, int, int | None] | None = None
    may_begin_again: bool = False
    skipped_step: str = ""


class LocalJob(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """One attempt that a worker is to run. `job` is its number on this connection."""

    job: int
    task: str
    attempt: int
    skill: str
    version: str
    input: msgspec.Raw
    timeout_ms: int = 0
    deadline_ms: int = 0
    depth: int = 0
    traceparent: str = ""
    parent: str = ""
    space: str = "default"
    principal: str = ""
    fencing_token: int = 0
    tracestate: str = ""
    steps: int = 0
    """One more than the number of recorded steps."""
    state: msgspec.Raw = NIL
    """The state that the workflow passed to `ctx.go_on`."""
    budget: Amounts | None = None
    """The tightest budget limits that apply to the task."""
    workflow: WorkflowProgress | None = None
    """The progress of the workflow's earlier attempts, or None for a plain task."""
    scheduled_ms: int = 0
    """The time for which a schedule started the task, in ms since 1970."""
    event: TopicEvent | None = None
    keyed_ms: int = 0
    """When the task was accepted, in ms since 1970, if it has a caller's idempotency key."""
    sensitive: bytes = b""
    """The spans of its run's sensitive values in the input; see `sensitive_spans.py`."""
    agent: str = ""
    """The agent that is to run the job, if that agent has a quote handler for the skill."""
    cause: bytes = b""
    """In a chain, what the handler passes as ``cause`` to ``board.write`` and ``publish``."""
    is_board_stale: bool = False
    """Whether the peer's blackboard lacks writes that the last holder of the task's exclusive key
    had seen."""
    own_entry: bytes = b""
    """Below a reaction, the encoded `SeenEntry` of the calling task."""
    caused_by: str = ""
    """The task's owner: the principal of the token or the post that has led to it."""
    left: Amounts | None = None
    """How much the task's budgets had left when the job was sent, if they stop it beyond that."""
    began_ms: int = 0
    """When the leader began this attempt at a workflow, in ms since 1970."""


class Run(LocalMessage, frozen=True, tag="run"):
    """Tells a worker to run jobs in this order, with no more at once than a skill has slots."""

    jobs: list[LocalJob]


class JobEnd(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """How one attempt ended: ``ok``, ``failed``, ``rejected``, ``timeout``, ``cancelled``.

    There are five further statuses. ``returned`` means that the job had not begun when the peer
    wanted it back. ``spent`` means that it failed with a child's error that no retry can help.
    ``away`` means that a workflow is suspended, and `value` lists the places of the steps that it
    waits for. ``anew`` means that it continues as new, with `value` as its state. ``compensated``
    means that its undo steps have run.
    """

    job: int
    status: str
    value: msgspec.Raw = NIL
    elapsed_us: int = 0
    error_kind: str = ""
    error_message: str = ""
    confidence: int = -1
    incomplete: bool = False
    retry_after_ms: int = 0
    limit_ms: int | None = None
    """If the agent has reached a usage limit, when that limit ends, or 0 if that is not known."""
    spent: Amounts | None = None
    """All that the attempt has spent, if its handler has reported any spending."""
    workflow: WorkflowReport | None = None
    written: tuple[tuple[str, str], ...] = ()
    """The entries and topics that the attempt wrote to, as ``("entry", key)`` and ``("topic",
    name)``."""
    more_written: tuple[tuple[str, str], ...] = ()
    """The entries and topics that `written` leaves out, because it is full or the attempt was
    stopped."""
    written_parts: dict[str, tuple[int, ...]] = {}
    """The parts that the attempt wrote, for each entry that it did not simply write as a whole. See
    `written_parts.py`."""
    messaged: tuple[str, ...] = ()
    """The tasks to which a workflow has sent a message, up to a limit."""
    has_written: bool = False
    """Whether a plain handler has failed after it asked for a write or an event."""
    subtracted: int = 0
    """How much a reaction has taken from its own counter, less what it has added."""
    unbilled: Amounts | None = None
    """The part of `spent` that only limits count, because estimates are billed instead."""
    is_personal: bool = False
    """The handler has read its principal, so its result may be for that principal alone."""
    extras: Extras | None = None
    """The attempt's costs that no limit counts, and the usage that has no price."""
    accepts_gaps: bool = False
    """The handler has made up for what is missing from the results of its calls."""


class Ended(LocalMessage, frozen=True, tag="ended"):
    """Reports attempts that have ended."""

    ends: list[JobEnd]


class Park(LocalMessage, frozen=True, tag="park"):
    """A handler awaits a child (`waiting`) and gives its slot back, or wants it again.

    After ``waiting=False`` the handler goes on only when the peer sends `Resume`.
    """

    job: int
    waiting: bool


class Resume(LocalMessage, frozen=True, tag="resume"):
    """These parked jobs have a slot again."""

    jobs: list[int]


class Stop(LocalMessage, frozen=True, tag="stop"):
    """Stops jobs. `reason` is ``cancelled`` or ``timeout``. Each still ends with `Ended`."""

    jobs: list[int]
    reason: str


class Return(LocalMessage, frozen=True, tag="return"):
    """Asks a worker to give back those of these jobs that have not begun, to run elsewhere.

    Each of them ends with `Ended`, as ``returned``; the others go on.
    """

    jobs: list[int]
    hand_over: bool = False
    """Whether the workflows that have begun are to start no further step, and be suspended."""


class Bring(LocalMessage, frozen=True, tag="bring"):
    """A remote worker has run this job of another peer for `ran_ms`, and wants to go on here."""

    job: int
    task: str
    attempt: int
    skill: str
    version: str
    ran_ms: int
    agent: str = ""
    seen: bytes = b""
    """A version vector that this peer's blackboard must include before the job goes on."""


class Brought(LocalMessage, frozen=True, tag="brought"):
    """The answer to `Bring`. `jobs` has the job without its input, unless it must stop."""

    job: int
    jobs: list[LocalJob] = []


class Waiting(LocalMessage, frozen=True, tag="waiting"):
    """Reports jobs that have waited a while to begin despite any slots, so `Return` would work."""

    jobs: list[int]
    blocked_at: str = ""
    """Where the worker's event loop is blocked, if it is. This holds until the next `Waiting`."""
    blocked_skills: list[tuple[str, str]] = []
    """The names and versions of the skills that other workers should run meanwhile."""


class Stuck(LocalMessage, frozen=True, tag="stuck"):
    """A job blocks its worker, and would do so again: end the worker, and fail the job for good."""

    job: int
    message: str = ""


class Overdue(LocalMessage, frozen=True, tag="overdue"):
    """These jobs have not stopped, and the `abandoned` ones no longer count against the slots.

    The peer repeats this while the worker ought to be replaced. The answer is `Alive`.
    """

    jobs: list[int]
    abandoned: list[int] = []


class Alive(LocalMessage, frozen=True, tag="alive"):
    """The jobs that are not overdue can go on. With `retire`, the worker asks to be replaced."""

    retire: bool = False


class Resize(LocalMessage, frozen=True, tag="resize"):
    """A worker now has this many slots for a skill that it has registered. Running jobs go on."""

    skill: str
    version: str
    slots: int
    agent: str = ""
    """The agent whose slots these are, if the skill has a quote handler."""


class Progress(LocalMessage, frozen=True, tag="progress"):
    """Reports a job's progress, as a fraction from 0 to 1 and a text."""

    job: int
    fraction: float
    text: str = ""


class Part(LocalMessage, frozen=True, tag="part"):
    """An attempt has yielded a part of its result. A `number` of 0 restarts the stream.

    `replay` is set for a workflow, which yields the same parts in each attempt.
    """

    task: str
    attempt: int
    number: int
    value: msgspec.Raw
    replay: bool = False


class Log(LocalMessage, frozen=True, tag="log"):
    """A log line of a job. `fields` is an encoded map.

    A line with `is_span` describes work that has just ended, and becomes an ``agent.span`` event.
    """

    job: int
    level: str
    text: str
    fields: msgspec.Raw = NIL
    is_span: bool = False


class Keep(LocalMessage, frozen=True, tag="keep"):
    """Asks to record a step. docs/reference/local-protocol.md has the `body` of each `kind`.

    Answered by `Kept` when the step has ended; a ``begin`` when it is on disk.
    """

    request: int
    task: str
    attempt: int
    place: str
    kind: str
    label: str
    body: msgspec.Raw = NIL
    fingerprint: str = ""


class KeptStep(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A recorded workflow step, as a peer sends it to a worker.

    `state` is ``open``, ``done``, or the way in which the step failed. `RecordedStep` describes the
    other fields.
    """

    place: str
    kind: str
    label: str
    state: str
    value: msgspec.Raw = NIL
    error_kind: str = ""
    error_message: str = ""
    task: str = ""
    """The id of the child task, if the step is a ``call``."""
    attempts: int = 0
    """The number of attempts that the child task had."""
    fingerprint: str = ""
    is_withdrawn: bool = False
    is_paused: bool = False
    """An operator has paused the workflow, which should be suspended before its next step."""
    confidence: int = -1
    opinion: bytes = b""
    """The same digest as `SettledTask.opinion`."""


class Kept(LocalMessage, frozen=True, tag="kept"):
    """The answer to `Keep`, and to `Recall`: then `left` more steps follow these."""

    request: int
    steps: list[KeptStep]
    left: int = 0
    output_schemas: dict[str, str] = {}
    """By name, the `Accepted.output_schema` of the skills that the recalled steps have called."""


class Recall(LocalMessage, frozen=True, tag="recall"):
    """Asks for a workflow's recorded steps, without the first `after`. The answer is `Kept`."""

    request: int
    task: str
    attempt: int
    after: int = 0
    only_ended: bool = False


class Replay(LocalMessage, frozen=True, tag="replay"):
    """Replay the history of a task against this version of its workflow, and start nothing."""

    request: int
    task: str
    skill: str
    version: str


class Replayed(LocalMessage, frozen=True, tag="replayed"):
    """The answer to `Replay`: the history's version, state and revision, and the differences.

    With a `refusal` (its kind) and a `message`, there was no replay.
    """

    request: int
    version: str = ""
    state: str = ""
    revision: str = ""
    differences: list[str] = []
    refusal: str = ""
    message: str = ""


class Goodbye(LocalMessage, frozen=True, tag="goodbye"):
    """From the peer: finish what runs, then disconnect. From a worker: no more jobs, please."""

    reason: str = ""


FromLocal = (
    Hello | Submit | Attach | Cancel | Ask | Watch | Ping
    | Register | Price | Health | Ended | Park | Progress | Log | Goodbye | Keep | Recall | Part
    | Replayed | Waiting | Stuck | Alive | Resize | Bring
)  # fmt: skip
"""The messages that a peer receives on its local socket."""

FromPeer = (
    Welcome | Refused | Accepted | Settled | Attached | Answer | EventSeen | Pong
    | Run | Resume | Stop | Return | Goodbye | Kept | Replay | Overdue | Brought | Rival
)  # fmt: skip
"""The messages that a client or worker receives from its peer."""
