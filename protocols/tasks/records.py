"""The records of a leader's journal, which is its local store. A worker writes nothing.

The rows of a partition reuse several of these structs. All times are wall-clock nanoseconds,
because monotonic time means nothing after a restart.
"""

import msgspec

from protocols.tasks.bounds import Account
from protocols.tasks.messages import NIL, JobKey
from protocols.tasks.options import Envelope as Envelope
from protocols.tasks.pause_table import PauseTable
from protocols.tasks.skill_specs import SkillSpec
from protocols.wire import CountField


class Accepted(msgspec.Struct, frozen=True, array_like=True):
    """The fields of an accepted task that are its own, and so are not in its shared `Envelope`."""

    task: str
    input: msgspec.Raw
    key: str
    weight_us: int
    place: str = ""
    """The place of the call in its parent's handler."""
    is_awaited: bool = False
    """Its submitter still has the input, and awaits the result."""
    step_fingerprint: bytes = b""
    """The fingerprint of the step at `place`."""


class TasksRecorded(msgspec.Struct, frozen=True, array_like=True, tag="tasks.accepted"):
    """The journal's record that the tasks of a submission were accepted into the local store."""

    wall_ns: int
    groups: tuple[tuple[Envelope, tuple[Accepted, ...]], ...]


class AttemptsRecorded(msgspec.Struct, frozen=True, array_like=True, tag="tasks.attempts"):
    """The journal's record that attempts at these local tasks were sent to a peer."""

    wall_ns: int
    peer: bytes
    lot: str
    attempts: tuple[JobKey, ...]
    tokens: tuple[int, ...] = ()
    """The fencing token of each, where any has one; 0 for those that have none."""
    award: bytes = b""


class Ending(msgspec.Struct, frozen=True, array_like=True):
    """The record of an attempt that ended while its task goes on, for example with a retry.

    `status` is one of those of `Outcome`, or says that the attempt was lost or refused.
    """

    task: str
    attempt: int
    status: str
    message: str
    is_suspect: bool = False
    """The attempt may have crashed its host."""
    due_wall_ns: int = 0
    """When the next attempt is due; 0 for at once."""
    awaited: tuple[str, ...] = ()
    """The places that a suspended workflow waits for."""
    agent: str = ""


class AttemptsEnded(msgspec.Struct, frozen=True, array_like=True, tag="tasks.ended"):
    """Records that these attempts have ended while their tasks remain unfinished."""

    wall_ns: int
    endings: tuple[Ending, ...]


class End(msgspec.Struct, frozen=True, array_like=True):
    """The end of one task. `attempt` is the one that decided it; 0 where none did."""

    task: str
    state: str
    attempt: int
    status: str
    value: msgspec.Raw
    error_kind: str
    error_message: str
    incomplete: bool
    confidence: int
    elapsed_us: int
    attempt_message: str = ""
    """The message of that attempt, if it differs from `error_message`."""
    is_unasked: bool = False
    """It was stopped because it had no asker left. A new asker gets a new task under its id."""
    by: str = ""
    """Who cancelled it, in the format of `StepSnapshot.by`."""
    signature: bytes = b""
    """An encoded `messages.Cancelled` and that peer's signature, as `StepSnapshot` has it."""
    agent: str = ""
    """That attempt's agent. A snapshot has it in the history instead."""


class EndsRecorded(msgspec.Struct, frozen=True, array_like=True, tag="tasks.settled"):
    """The journal's record that these local tasks have ended, with their outcomes."""

    wall_ns: int
    ends: tuple[End, ...]


class Redriven(msgspec.Struct, frozen=True, array_like=True):
    """One redriven task: its new deadline, and what happens to its steps.

    Attributes:
        dropped: The places of a workflow's steps that run again. None in a record of format 1,
            which meant all that had not succeeded.
        resumed: The places of steps that are no longer withdrawn, or are open again.
        is_child: It resumes because its caller does.
        is_compensating: Only its undo steps are tried again.
        is_open: It has not ended, but waits for a provider. Only its steps change.
    """

    task: str
    deadline_wall_ns: int
    dropped: tuple[str, ...] | None = None
    resumed: tuple[str, ...] = ()
    is_child: bool = False
    is_compensating: bool = False
    is_open: bool = False


class TasksRedrivenRecorded(msgspec.Struct, frozen=True, array_like=True, tag="tasks.redriven"):
    """These tasks were redriven."""

    wall_ns: int
    tasks: tuple[Redriven, ...]


class StoredAnnotation(msgspec.Struct, frozen=True, array_like=True):
    """The stored details of a step for people to read, such as a model's prompt and answer.

    It is a `messages.Annotation` without the chat messages that earlier steps store already.

    Attributes:
        ranges: The numbers of its messages in order, as pairs of a first number and a count.
        added: The messages that this step stores, each after its number.
    """

    summary: bytes
    ranges: tuple[tuple[int, int], ...] = ()
    added: tuple[tuple[int, bytes], ...] = ()


class StepSnapshot(msgspec.Struct, frozen=True, array_like=True):
    """One step of a workflow's history as it is stored, with its state, its value and its times.

    See `messages.StepTold`. Only open steps have `body` and `due_wall_ns`.
    """

    place: str
    kind: str
    label: str
    state: str
    value: msgspec.Raw = NIL
    error_kind: str = ""
    error_message: str = ""
    child: str = ""
    body: msgspec.Raw = NIL
    begun_wall_ns: int = 0
    ended_wall_ns: int = 0
    due_wall_ns: int = 0
    by: str = ""
    """Who answered a question: the peer's id as text, and the system user's name."""
    signature: bytes = b""
    attempts: int = 0
    """The number of attempts that a call's child had."""
    is_own: bool = False
    """Its child may be gone, or its id may belong to another task, so the value is stored here."""
    fingerprint: bytes = b""
    """Identifies its arguments. For a message, it is a digest of the name and value."""
    is_withdrawn: bool = False
    """The handler stopped waiting for it, so its end is never shown to the handler."""
    source: str = ""
    """The id of the message that it took, or of the child that it had before it was withdrawn."""
    is_repeatable: bool | None = None
    """Whether a function, or a call whose child is stored apart, may run again. None for a function
    that an earlier release recorded."""
    is_inherited: bool = False
    """A fork took it from its original. The `source` of such a call is the original's child."""
    child_version: str | None = None
    """The version that a call's child ran, if it is stored apart (`separate_children.py`)."""
    confidence: int = -1
    """The confidence that a call's child stated, in millionths, or -1."""
    annotation: StoredAnnotation | None = None
    heard: bytes = b""
    """The cause of a message, also in the step that has received it."""
    vector: bytes = b""
    """The vector of an unread message's sender."""
    opinion: bytes = b""
    """The digest that a call's result shares with its copies, if any (`state/opinions.py`)."""


class OutageWait(msgspec.Struct, frozen=True, array_like=True):
    """How long a workflow has waited for a provider; see `operations/provider_outages.py`.

    Attributes:
        place: The request that failed last.
        waited_ns: The sum of its pauses and failed attempts, which a wrong clock cannot change.
        due_wall_ns: The end of its last pause.
    """

    place: str = ""
    tries: int = 0
    waited_ns: int = 0
    due_wall_ns: int = 0


class WorkflowStatus(msgspec.Struct, frozen=True, array_like=True):
    """A workflow's stored state besides its steps, mostly from `messages.WorkflowReport`.

    Attributes:
        seen: one more than the number of ended steps that the handler had dealt with when it was
            last suspended; 0 if it never was.
        causes: the places of the steps that a redrive has to run again.
        objection: why a redrive would give a wrong result, or "".
        failed_attempt: the attempt that reported `causes` and `objection`; 0 for none.
        ending: how the task will end once its undo steps have run.
        undo_failures: the places of the undo steps that failed; None until all have been tried.
        undo_attempt: the last attempt that read its history when the undo steps were due, and
            therefore runs them; 0 for none.
        mailbox_closed_at: the place of the step that closed its mailbox, "" if that was before a
            continue-as-new, or None while the mailbox is open.
        fork_group: the name of the group that a run forms with its forks, and its number there
            (`lifecycle/fork_groups.py`).
        is_clearing: its steps are left from before a continue-as-new or a retry, and are being
            deleted in portions. No attempt starts until they are gone.
        outage: its last wait for a model provider to recover. An empty wait is stored when stale
            blackboard reads are dropped for a retry. It is never cleared, because it also shows
            that steps were removed to run again, which has changed the order of the history.
        falls_back: once its undo steps have succeeded, it begins again instead of `ending`.
    """

    warnings: tuple[str, ...] = ()
    seen: int = 0
    failed_attempt: int = 0
    causes: tuple[str, ...] = ()
    objection: str = ""
    ending: End | None = None
    undo_failures: tuple[str, ...] | None = None
    undo_attempt: int = 0
    mailbox_closed_at: str | None = None
    fork_group: tuple[str, int] | None = None
    is_clearing: bool = False
    outage: OutageWait | None = None
    falls_back: bool = False


NO_STATUS = WorkflowStatus()


class StepsRecorded(msgspec.Struct, frozen=True, array_like=True, tag="tasks.steps"):
    """New and changed steps of one task. With `is_anew`, all earlier steps are removed.

    Where they are set, `status` and `envelope` replace the task's own, and `parts` replace the
    parts of its stream from the number `first_part` on.
    """

    wall_ns: int
    task: str
    steps: tuple[StepSnapshot, ...]
    is_anew: bool = False
    state: msgspec.Raw = NIL
    status: WorkflowStatus | None = None
    envelope: Envelope | None = None
    first_part: int = 0
    parts: tuple[msgspec.Raw, ...] | None = None


class QuestionsToldRecorded(msgspec.Struct, frozen=True, array_like=True, tag="tasks.told"):
    """Notifications were sent for the questions with these ids."""

    questions: tuple[str, ...]


class AccountsRecorded(msgspec.Struct, frozen=True, array_like=True, tag="tasks.accounts"):
    """Records the current `Account` (spending and reservations) of each of these tasks."""

    accounts: tuple[tuple[str, Account], ...]


class SpecRecorded(msgspec.Struct, frozen=True, array_like=True, tag="tasks.spec"):
    """A skill's spec, of this peer's own agents or fetched from a peer that hosts it."""

    spec: SkillSpec


class LabelsRecorded(msgspec.Struct, frozen=True, array_like=True, tag="tasks.labels"):
    """Labels that members have had, so that a call can wait for one whose peer is away."""

    labels: tuple[str, ...]


class HostedRecorded(msgspec.Struct, frozen=True, array_like=True, tag="tasks.hosted"):
    """The skills that this peer has hosted, so that it does not abstain while an agent is down."""

    skills: tuple[str, ...]


class AttemptSnapshot(msgspec.Struct, frozen=True, array_like=True):
    """The stored record of one attempt: where and when it ran, and how it ended."""

    number: CountField
    lot: str
    peer: bytes
    started_wall_ns: int
    ended_wall_ns: int
    status: str
    message: str
    token: int = 0
    award: bytes = b""
    agent: str = ""


class TaskSnapshot(msgspec.Struct, frozen=True, array_like=True):
    """The whole stored state of one task, with its attempts and steps.

    `end` is None until the task has ended.
    """

    envelope: Envelope
    accepted: Accepted
    accepted_wall_ns: int
    fingerprint: bytes
    failures: int
    losses: int
    refusals: int
    history: tuple[AttemptSnapshot, ...]
    settled_wall_ns: int
    end: End | None
    suspicions: tuple[bytes, ...] = ()
    attempts_before: int = 0
    redriven_wall_ns: int = 0
    steps: tuple[StepSnapshot, ...] = ()
    """The steps in history order, then messages. A call's value is its child's unless `is_own`."""
    state: msgspec.Raw = NIL
    """The state from its last continue-as-new."""
    awaited: tuple[str, ...] = ()
    due_wall_ns: int = 0
    askers: tuple[tuple[str, str], ...] = ()
    """Its askers as (task, place), if steps refer to it. A client has the task ""."""
    account: Account | None = None
    status: WorkflowStatus | None = None
    parts: tuple[msgspec.Raw, ...] = ()
    accepted_by: bytes = b""
    """The peer at which its run was submitted; empty for the one whose journal this is."""


class SnapshotsRecorded(msgspec.Struct, frozen=True, array_like=True, tag="tasks.kept"):
    """A batch of whole tasks in a snapshot of the local store."""

    tasks: tuple[TaskSnapshot, ...]


class Frozen(msgspec.Struct, frozen=True, array_like=True):
    """A task that is moving from the local store into its partition.

    `told` lists the task's questions of which people have been notified.
    """

    task: TaskSnapshot
    told: tuple[str, ...] = ()


class TasksFrozen(msgspec.Struct, frozen=True, array_like=True, tag="tasks.copied"):
    """Records that these tasks of the local store stop changing, to move into their partition.

    With `is_certain` the partition has them, and they are deleted from the local store.
    """

    tasks: tuple[str, ...]
    is_certain: bool = False


class TasksErasedRecorded(msgspec.Struct, frozen=True, array_like=True, tag="tasks.erased"):
    """These ended tasks were erased on request."""

    tasks: tuple[str, ...]


class PausesRecorded(msgspec.Struct, frozen=True, array_like=True, tag="tasks.pause-table"):
    """The newest table of pauses that this peer has seen."""

    table: PauseTable


RECORDS = (
    TasksRecorded, AttemptsRecorded, AttemptsEnded, EndsRecorded, SpecRecorded, SnapshotsRecorded,
    LabelsRecorded, HostedRecorded,
    TasksRedrivenRecorded, StepsRecorded, QuestionsToldRecorded, TasksFrozen,
    AccountsRecorded, TasksErasedRecorded, PausesRecorded,
)  # fmt: skip
