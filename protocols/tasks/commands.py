"""What clients, workers and the other machines tell the tasks machine."""

import msgspec

from protocols.tasks.bounds import Terms
from protocols.tasks.messages import (
    QUESTIONS_LIMIT,
    ExportWanted,
    MoveWanted,
    Outcome,
    PartsWanted,
    Selection,
    Step,
)
from protocols.tasks.skills import SkillSpec


class TaskSpec(msgspec.Struct, frozen=True):
    """What a client asks for: the envelope without what the custodian fills in.

    Durations in milliseconds, 0 for none. `retries` -1 takes the skill's own.
    `to` (strategy ``direct``) is a peer id, or an empty string of bytes.
    """

    skill: str
    input: msgspec.Raw
    version: str = ""
    """"" takes the newest version that anyone hosts."""
    key: str = ""
    """Idempotency key; the task id is then H(space, key)."""
    strategy: str = "auction"
    to: bytes = b""
    timeout_ms: int = 0
    deadline_ms: int = 0
    retries: int = -1
    priority: int = 0
    weight_us: int = 0
    """The caller's estimate of the duration, for longest first; 0 where unknown."""
    budget: int = 0
    traceparent: str = ""
    parent: str = ""
    depth: int = 0
    space: str = "default"
    principal: str = ""
    requires: tuple[str, ...] = ()
    """Labels that the peer that runs it must have, beside those that the skill asks for."""
    exclusive: str | None = None
    """At most one attempt under this key has a valid lease at any time; "" is the task's own."""
    submitter: str = ""
    """Tasks of one submitter share a lane in the queue; the principal where it is empty."""
    tracestate: str = ""
    backoff: tuple[int, ...] = ()
    """First delay in ms, growth in thousandths, most in ms; empty for the skill's own."""
    attempt: int = 0
    """The attempt at `parent` whose handler submits it; 0 for the newest one here."""
    place: str = ""
    """Where in that handler the call stands; "" has it counted among equal ones."""
    fresh: bool = False
    """An earlier attempt's child does not answer for it."""
    terms: Terms | None = None
    fingerprint: bytes = b""
    """Of the step at `place`."""
    id: str = ""
    """Set by peers alone, where the id is fixed before the task is accepted."""
    stands_for: str = ""
    """Set by peers alone: see `records.Envelope`."""


class SubmitTasks(msgspec.Struct, frozen=True):
    """Accept these tasks, all or none. `request` names the answer.

    That is `TasksAccepted` if the local store has them, `ChildrenAccepted` if leaders do, or
    `SubmissionRefused`.

    Raises `Refused`: UnknownSkill, InvalidInput, TooLarge, Busy (with a retry time),
    UnknownStrategy, UnknownPeer, TooDeep, KeyConflict. A failing element is named by its index.
    """

    request: int
    tasks: tuple[TaskSpec, ...]
    again: bool = False
    """Those with keys may have been accepted before."""
    homes: tuple[bytes, ...] = ()
    """The peers at which they were submitted before."""
    is_awaited: bool = False
    """Whoever submits has the inputs, and awaits the ends: no second disk is needed yet."""
    is_local: bool = False
    """Their keys were drawn for the local store, and their client retries at this peer alone."""
    wait_ms: int = 0
    """The longest that it may wait for a partition that has no leader; 0 for the usual time."""


class CancelTasks(msgspec.Struct, frozen=True):
    """Stop these tasks wherever they run; `request` is answered by `CancelAnswered`."""

    request: int
    task: str
    reason: str = "cancelled by the caller"
    user: str = ""
    """The system user's name."""
    force: bool = False
    """A workflow ends at once, without its undo steps."""


class LookUpTask(msgspec.Struct, frozen=True):
    """Find a task; answered by `TaskLookedUp`."""

    request: int
    task: str


class SwapRegister(msgspec.Struct, frozen=True):
    """Have a register hold `wanted` if it holds `expected`; answered by `RegisterSwapped`.

    None stands for nothing. If the two are equal, the register is only read.
    """

    request: int
    key: str
    expected: bytes | None
    wanted: bytes | None


class AskAboutRun(msgspec.Struct, frozen=True):
    """Have the custodian of a run export or move it; answered by `RunAnswered`."""

    request: int
    wanted: ExportWanted | MoveWanted


class ListTasks(msgspec.Struct, frozen=True):
    """All tasks in these states (all where empty); answered by `TasksListed`.

    The state ``scheduling`` is that of schedules that go on.
    """

    request: int
    states: tuple[str, ...] = ()
    limit: int = 100
    only_workflows: bool = False
    histories: bool = False
    """With all attempts of each."""
    only: Selection | None = None


class RedriveTasks(msgspec.Struct, frozen=True):
    """Run dead letters again: these, or all of a skill, or all where both are empty.

    Answered by `TasksRedriven`.
    """

    request: int
    tasks: tuple[str, ...] = ()
    skill: str = ""
    with_failed: bool = False
    """Where no tasks are named: also workflows that ended ``failed``."""
    raise_budget: bool = False
    """Each may spend as much again as its own budget allows."""


class AttachTasks(msgspec.Struct, frozen=True):
    """Tell (again) how these tasks ended; answered by `TasksAttached`, then by their ends."""

    request: int
    tasks: tuple[str, ...]


class AwaitTasks(msgspec.Struct, frozen=True):
    """Tell again how a handler's children ended, which a custodian keeps: `ChildrenSettled`."""

    custodian: bytes
    tasks: tuple[str, ...]


class HostSkills(msgspec.Struct, frozen=True):
    """Every skill that this peer hosts now, with its slots: replaces what was said before."""

    skills: tuple[tuple[SkillSpec, int], ...]
    sick: tuple[tuple[str, str], ...] = ()
    """(name, version) of those whose agents cannot work now: what runs goes on, nothing begins."""
    labels: tuple[str, ...] = ()
    """What this peer is fit for, beside its skills."""


class JobsEnded(msgspec.Struct, frozen=True):
    """Attempts that this peer's workers ended; `custodian` tells whose."""

    ends: tuple[tuple[bytes, Outcome], ...]


class JobParked(msgspec.Struct, frozen=True):
    """A running attempt here awaits a child (`waiting`), or wants to go on."""

    custodian: bytes
    task: str
    attempt: int
    waiting: bool


class JobProgress(msgspec.Struct, frozen=True):
    """A running attempt here says how far it is; fraction in millionths."""

    custodian: bytes
    task: str
    attempt: int
    fraction: int
    text: str


class AddPart(msgspec.Struct, frozen=True):
    """A running attempt here has yielded a part; with the `number` 0 its parts begin again."""

    task: str
    attempt: int
    number: int
    value: msgspec.Raw
    is_replay: bool = False


class ReadParts(msgspec.Struct, frozen=True):
    """The next parts of a task, from the peer `source` or any; answered by `PartsRead`."""

    wanted: PartsWanted
    source: bytes = b""


class OfferSeen(msgspec.Struct, frozen=True):
    """From the blackboard: what a custodian offers; the fields of `OfferPosted`."""

    custodian: bytes
    tag: str
    skill: str
    version: str
    requires: tuple[str, ...]
    number: int
    units: int
    avoid: tuple[bytes, ...] = ()


class OfferGone(msgspec.Struct, frozen=True):
    """From the blackboard: an offer ended, or was taken away."""

    custodian: bytes
    tag: str


class ClaimSeen(msgspec.Struct, frozen=True):
    """From the blackboard: what a peer claims of an offer; the fields of `PlacesClaimed`."""

    custodian: bytes
    tag: str
    claimer: bytes
    number: int
    places: int
    load_ms: int


class LeaseTold(msgspec.Struct, frozen=True):
    """From the ordered log: the answer to `LeaseAsked`.

    `reason`, where it was not done: ``held`` by another, ``ended``, or why nothing is known yet,
    which `text` says to people.
    """

    request: int
    verb: str
    name: str
    is_done: bool
    reason: str = ""
    text: str = ""
    token: int = 0
    ends_ms: int = 0


class KeepStep(msgspec.Struct, frozen=True):
    """A running attempt here wants something kept; answered by `StepAnswered` when it has ended.

    A `BEGIN` is answered when it is on disk. Raises `Refused` where no such attempt runs here.
    """

    request: int
    task: str
    attempt: int
    step: Step


class RecallSteps(msgspec.Struct, frozen=True):
    """A running attempt here wants the steps on record; answered by `StepsRecalled`."""

    request: int
    task: str
    attempt: int
    after: int = 0
    only_ended: bool = False


class ListQuestions(msgspec.Struct, frozen=True):
    """The open questions of all live custodians; answered by `QuestionsListed`.

    With an id: that one alone, whole, also where it was answered.
    """

    request: int
    question: str = ""
    limit: int = QUESTIONS_LIMIT


class AnswerQuestion(msgspec.Struct, frozen=True):
    """Somebody at this peer answers a question, wherever it is kept; `GivenAnswered` follows.

    `user` is the system user's name, `credential` this peer's chain. `key` is drawn by the
    caller: the same again is the same answer. Raises `Refused`: TooLarge, Busy.
    """

    request: int
    question: str
    value: msgspec.Raw
    user: str
    credential: bytes
    key: str = ""


class SendToTask(msgspec.Struct, frozen=True):
    """A message for a task, which has it by `ctx.receive(name)`; `GivenAnswered` follows.

    Two with one `message_id` are one. Raises `Refused`: TooLarge, Busy.
    """

    request: int
    task: str
    message_id: str
    name: str
    value: msgspec.Raw


class QuestionsTold(msgspec.Struct, frozen=True):
    """Whoever is to be told of new questions here was told of these; remembered over a restart."""

    questions: tuple[str, ...]


class Drain(msgspec.Struct, frozen=True):
    """Take no new work: refuse submissions and assignments, finish what runs."""
