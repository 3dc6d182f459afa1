"""The events of the tasks machine for clients and other machines. Hot paths use batches."""

import msgspec

from mesh.definitions.extra_costs import Unpriced
from mesh.definitions.limits import Tags
from mesh.definitions.topic_format import TopicEvent
from protocols.quotes import QuoteRequest
from protocols.sources import SourcesField
from protocols.tasks.bounds import (
    NOTHING,
    Amounts,
    BidLimits,
    Contribution,
    LedgerLine,
    Score,
    Worth,
    Written,
)
from protocols.tasks.ids import LOCAL
from protocols.tasks.messages import (
    NIL,
    EndsTold,
    JobKey,
    LeaderAnswer,
    PartsTold,
    QuestionView,
    RunAnswer,
    StepTold,
    WorkflowProgress,
)
from protocols.tasks.rosters import ListWorkers, WorkersListed
from protocols.tasks.skill_specs import SkillSpec


class TasksAccepted(msgspec.Struct, frozen=True, tag="tasks.accepted"):
    """The tasks of one request are stored durably. The ids are in the order of the request.

    `request` is 0 unless they are in the local store for a client of this peer.
    """

    request: int
    tasks: tuple[str, ...]
    skill: str
    trace: str
    parent: str = ""
    """The task whose handler submitted them."""
    span: str = ""
    """The caller's span in the trace, 16 hexadecimal digits."""
    sampled: bool = True
    """Whether whoever began the trace wants its spans recorded."""
    tracestate: str = ""
    copies: int = 1
    """The number of disks that store them."""
    submitted_by: str = ""
    """The person and the token that started their run, if a token did."""


class SubmissionRefused(msgspec.Struct, frozen=True, tag="tasks.submission-refused"):
    """A submission that has waited for its skill's spec, or for leaders, is refused after all.

    The fields are those of `Refused`; `index` names the offending task, or is -1. With the kind
    ``Unconfirmed``, `unaccepted` has the indexes of the tasks that were certainly not accepted.
    """

    request: int
    kind: str
    message: str
    retry_after_ns: int = 0
    index: int = -1
    unaccepted: tuple[int, ...] = ()


class Settled(msgspec.Struct, frozen=True, omit_defaults=True):
    """The outcome of a task that has ended.

    `state`: done | failed | cancelled | expired | dead. `value` is the encoded result,
    empty unless done. `attempts` counts 1 + retries.
    """

    task: str
    state: str
    value: msgspec.Raw
    error_kind: str
    error_message: str
    attempts: int
    incomplete: bool
    producer: bytes
    """The peer that ran it; empty where none did."""
    confidence: int
    elapsed_us: int
    warnings: tuple[str, ...] = ()
    vector: bytes = b""
    """The blackboard's writes that its caller has to see."""
    sources: SourcesField = ()
    """The parties that it relies on, if a voter awaits it and they are known."""
    opinion: bytes = b""
    """The digest that its result shares with its copies, if any (`state/opinions.py`)."""


class TasksSettled(msgspec.Struct, frozen=True, tag="tasks.settled"):
    """These tasks have ended, and their results are stored durably."""

    settled: tuple[Settled, ...]


class ChildrenAccepted(msgspec.Struct, frozen=True, tag="tasks.children-accepted"):
    """The leaders have accepted what was submitted here. The ids are in request order."""

    request: int
    tasks: tuple[str, ...]
    leader: bytes = msgspec.field(default=b"", name="custodian")
    """For a handler, the peer that sent its job. `ChildrenSettled` names the same peer."""
    copies: int = 1
    """The number of disks that store them."""


class ChildrenSettled(msgspec.Struct, frozen=True, tag="tasks.children-settled"):
    """The outcomes of tasks that a client or handler at this peer awaits, from their leader."""

    settled: tuple[Settled, ...]
    leader: bytes = msgspec.field(default=b"", name="custodian")
    """As in `ChildrenAccepted`; empty where clients await them."""


class StepAnswered(msgspec.Struct, frozen=True, tag="tasks.step-answered"):
    """The answer to `KeepStep`: the recorded step, or a `refusal`."""

    request: int
    step: StepTold | None
    refusal: str = ""
    message: str = ""
    retry_ms: int = -1


class StepsRecalled(msgspec.Struct, frozen=True, tag="tasks.steps-recalled"):
    """The answer to `RecallSteps`: steps in the order in which they ended. `left` remain."""

    request: int
    steps: tuple[StepTold, ...]
    left: int
    refusal: str = ""
    message: str = ""


class PartsRead(msgspec.Struct, frozen=True, tag="tasks.parts-read"):
    """The answer to `ReadParts`: the items that a task has streamed, and the peer that had them.

    After a timeout it has neither.
    """

    request: int
    source: bytes = b""
    told: PartsTold | None = None


class Timing(msgspec.Struct, frozen=True):
    """How long a task took to end, counted from its acceptance, redrive or delayed start.

    `skill` is ``name@version``; `target_ms` and `not_before_wall_ns` are 0 where it has none.
    """

    task: str
    skill: str
    target_ms: int
    took_us: int
    not_before_wall_ns: int


class TasksTimed(msgspec.Struct, frozen=True, tag="tasks.timed"):
    """Reports how long tasks with a latency target or a delay took to end.

    Unlike `TasksSettled`, it is sent only once for each task.
    """

    tasks: tuple[Timing, ...]


class TaskLimited(msgspec.Struct, frozen=True, tag="tasks.limited"):
    """A task has passed a rate limit after waiting for `waited_ms`."""

    task: str
    waited_ms: int


class CacheHit(msgspec.Struct, frozen=True, tag="tasks.cache-hit"):
    """A task was completed without an attempt, with the cached result of an identical one."""

    task: str
    skill: str


class QuestionOpened(msgspec.Struct, frozen=True, tag="tasks.question-opened"):
    """A task of this leader has asked people a question."""

    id: str
    task: str
    place: str
    skill: str
    run: str
    """The task's topmost ancestor that is known here."""
    question: msgspec.Raw
    """An encoded `messages.Question`."""
    asked_wall_ns: int
    due_wall_ns: int
    """When the question times out; 0 for never."""


class StepEnded(msgspec.Struct, frozen=True, tag="tasks.step-ended"):
    """A workflow's question, sleep or wait for a message has ended, by itself or with its task."""

    task: str
    place: str
    kind: str
    state: str
    by: str = ""
    """Who answered a question."""


class QuestionsListed(msgspec.Struct, frozen=True, tag="tasks.questions-listed"):
    """The answer to `ListQuestions`, oldest first. `left` more questions are open.

    `silent` lists the members that have not answered, and may have further questions. If one
    question was asked for and not found, it also lists the absent peers that may have it.
    """

    request: int
    questions: tuple[QuestionView, ...]
    left: int = 0
    silent: tuple[bytes, ...] = ()
    unavailable: tuple[int, ...] = ()
    """The partitions for which no leader has answered."""
    has_unknown_keeper: bool = False
    """The question that was asked for was not found, and a peer that is not known may have it."""


class GivenAnswered(msgspec.Struct, frozen=True, tag="tasks.given-answered"):
    """The outcome of `AnswerQuestion` or `SendToTask`: stored, or the kind of its `refusal`."""

    request: int
    refusal: str = ""
    message: str = ""
    by: str = ""
    """Who gave the answer that was accepted."""


class AttemptsFailed(msgspec.Struct, frozen=True, tag="tasks.attempts-failed"):
    """Attempts that ended without a result. `retried` says whether each task is retried."""

    peer: bytes
    attempts: tuple[tuple[str, int, str, str, bool], ...]
    """(task, attempt, status, message, retried)."""


class AttemptsStarted(msgspec.Struct, frozen=True, tag="tasks.attempts-started"):
    """Reports that this leader has sent a batch of attempts at one skill to a peer."""

    peer: bytes
    lot: str
    skill: str
    attempts: tuple[JobKey, ...]


class RanAttempt(msgspec.Struct, frozen=True):
    """Where an attempt spent its time at the peer that ran it, by that peer's own clock."""

    task: str
    attempt: int
    status: str
    trace: str
    waited_us: int
    """From its arrival until it was handed to the agents."""
    held_us: int
    """From then until the agents said how it ended."""
    elapsed_us: int
    """How long its handler ran, as the agents measured."""
    spent: Amounts | None = None
    """What its handler reported that it spent, without its children."""


class AttemptsRan(msgspec.Struct, frozen=True, tag="tasks.attempts-ran"):
    """Attempts that ended at this worker, whose results go to their leader."""

    peer: bytes
    """The peer that gets the results."""
    skill: str
    attempts: tuple[RanAttempt, ...]
    tracestate: str = ""
    """The tracestate of their traces, if these are sampled."""


class TaskProgressed(msgspec.Struct, frozen=True, tag="tasks.progressed"):
    """A running handler has reported its progress."""

    task: str
    attempt: int
    fraction: int
    text: str


class AttemptView(msgspec.Struct, frozen=True):
    """One attempt, as `mesh why` shows it. Wall clock nanoseconds; 0 where not known."""

    attempt: int
    lot: str
    peer: bytes
    started_wall_ns: int
    ended_wall_ns: int
    status: str
    message: str
    fencing_token: int = 0
    award: bytes = b""
    agent: str = ""


Encoded = bytes
"""For a struct that has a field named ``bytes``."""


class StepView(msgspec.Struct, frozen=True):
    """One step of a task, without its value. Wall clock nanoseconds; 0 where there is none."""

    place: str
    kind: str
    label: str
    state: str
    begun_wall_ns: int
    ended_wall_ns: int
    due_wall_ns: int
    bytes: int
    child: str = ""
    attempts: int = 0
    error_kind: str = ""
    by: str = ""
    """Who answered a question: see `records.StepSnapshot`."""
    is_withdrawn: bool = False
    """The workflow stopped waiting for it, and does not see how it ended."""
    question: str = ""
    """The id of its question, while that is open."""
    summary: Encoded = b""
    """The summary of its annotation."""


class ScheduleView(msgspec.Struct, frozen=True):
    """What a schedule submits and when, without the inputs, and how often it has fired."""

    name: str
    cron: str
    zone: str
    skill: str
    missed: str
    fired: int
    version: str = ""
    overlap: str = ""
    paused: bool = False
    queued: int = 0
    skipped: int = 0
    last_task: str = ""


class TaskView(msgspec.Struct, frozen=True):
    """Everything that a task's leader reports about the task in lookups and lists."""

    task: str
    state: str
    skill: str
    version: str
    space: str
    principal: str
    key: str
    strategy: str
    parent: str
    traceparent: str
    leader: bytes = msgspec.field(name="custodian")
    accepted_wall_ns: int
    settled_wall_ns: int
    value: msgspec.Raw
    error_kind: str
    error_message: str
    attempts: int
    incomplete: bool
    producer: bytes
    history: tuple[AttemptView, ...]
    children: tuple[str, ...] = ()
    progress: str = ""
    confidence: int = -1
    redriven_wall_ns: int = 0
    exclusive: str | None = None
    waits_for: str = ""
    """What it waits for other than a slot (its key, a call, an answer), or ""."""
    is_workflow: bool = False
    step_count: int = 0
    step_bytes: int = 0
    """The size of its history: the bytes of all its steps."""
    steps: tuple[StepView, ...] = ()
    """The newest steps, in the order in which they began. Lists have them only for one run."""
    copies: int = 1
    """The number of disks that store it."""
    cancelled_by: str = ""
    """Who cancelled it: a peer's id as text, and the system user's name."""
    signature: bytes = b""
    """That peer's signature, with what it signed; see `records.End`."""
    breakers: tuple["BreakerView", ...] = ()
    """Its skill's breakers. Only a lookup has these, and `claims`: the decisions on its offers."""
    claims: tuple["ClaimsDecided", ...] = ()
    partition: int = LOCAL
    """The partition that has it, or -1 while it is in its peer's local store."""
    accepted_by: bytes = b""
    """The peer at which its run was submitted."""
    result_bytes: int = 0
    elapsed_us: int = 0
    """How long the attempt that decided it ran."""
    budget: Amounts | None = None
    """The tightest limits of the budgets that it draws from."""
    spent_by: dict[str, Amounts] = {}
    """What it and its descendants have spent, by skill."""
    limited_ms: int = 0
    """How long it has waited for rate limits."""
    not_before_wall_ns: int = 0
    """When it may start. For a schedule, when it fires next."""
    is_held: bool = False
    """It waits for its start time, a budget, a rate limit or an identical task."""
    is_cached: bool = False
    schedule: ScheduleView | None = None
    input: bytes = b""
    """The encoded input, only in a lookup. It is empty if it is large or no longer retained."""
    requires: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    """What a workflow's attempts tolerated, though it may make the result wrong."""
    ends_as: str = ""
    """The state that a workflow will end in, while its undo steps run."""
    holds_key: bool = False
    """It is suspended, and keeps its exclusive key meanwhile."""
    has_undo_left: bool = False
    """It has ended without finishing its undo steps, which a redrive would try again."""
    stands_for: str = ""
    """The task in another partition whose end this one takes, if it is a stand-in."""
    tags: Tags = ()
    redriven_by: str = ""
    """Who redrove it last, in the format of `cancelled_by`."""
    actor: tuple[str, str] | None = None
    """The type and key of the actor that it is a call of."""
    submitted_by: str = ""
    """The person and the token that started its run, if a token did."""
    called_by: str = ""
    """For an actor's turn that a handler has called, the stand-in in that handler's run."""
    read_by: str = ""
    """The turn that has read this call by steering. Only a lookup has it."""
    inside: tuple[str, str] | None = None
    """`actor`, or for a principal's task that of the nearest turn above it."""
    unread: int = 0
    """How many messages it has accepted and not received."""
    is_mailbox_closed: bool = False
    redrive_objection: str = ""
    """Why its own history rules out a redrive. Lists leave it out."""
    undo_spent: Amounts = NOTHING
    sensitive: bytes = b""
    """The spans of its run's sensitive values in the input; see `sensitive_spans.py`."""
    bid_limits: BidLimits | None = None
    priority: int = 0
    is_paused: bool = False
    cause: bytes = b""
    written: Written = ()
    messaged: tuple[str, ...] = ()
    vector: bytes = b""
    feedback: tuple[Score, ...] = ()
    worth: Worth | None = None
    mesh_version: int = 0
    """The version whose rules it follows."""
    by_agent: tuple[Contribution, ...] = ()
    voted: Amounts = NOTHING
    """The part of its spending that voters and posted chains have caused."""
    posted: Amounts = NOTHING
    """The part of that which the chains have caused."""
    line: LedgerLine | None = None
    unpriced: tuple[Unpriced, Unpriced] = ((), ())
    """What has no price in its spending, and in its own line of the ledger."""
    uncounted: Amounts = NOTHING
    """The part of its spending that no limit counts."""


class DeletedEarly(msgspec.Struct, frozen=True, tag="tasks.deleted-early"):
    """Ended runs were deleted before their time, for the ``quota`` or the ``disk`` of a peer.

    Attributes:
        protected: How many of them had failed, or had a stated retention.
    """

    partition: int
    count: int
    protected: int
    short_peer: str
    limited_by: str


class TaskLookedUp(msgspec.Struct, frozen=True, tag="tasks.looked-up"):
    """The answer to `LookUpTask`; None where no member knows it."""

    request: int
    view: TaskView | None
    unavailable: str = ""
    """Why it is not known whether the task exists; empty if that is known."""
    has_unknown_keeper: bool = False
    """Only a peer that nobody here knows could have it, so it may stay unavailable for good."""


class TasksListed(msgspec.Struct, frozen=True, tag="tasks.listed"):
    """The answer to `ListTasks`: tasks, newest first, without their values.

    `silent` lists the members that have not answered.
    """

    request: int
    views: tuple[TaskView, ...]
    silent: tuple[bytes, ...] = ()
    left: int = 0
    """How many older tasks were left out."""
    unavailable: tuple[int, ...] = ()
    """The partitions for which no leader has answered."""
    unsearched_before: tuple[int, str] | None = None
    """Set if the search ran out of time: the `Selection.before` with which it can be continued."""


class EndedRun(msgspec.Struct, frozen=True, array_like=True):
    """A snapshot of a task at the time when it ended, as a partition's feed lists it.

    Attributes:
        number: The number of that end in its feed.
        input: The encoded input, or nothing if it is no longer retained.
        result: The encoded result, or nothing unless the task is done.
        input_schema: The schema of the input if it marks anything as sensitive, or else nothing.
        result_schema: The same for the result.
        steps: An encoded `messages.DetailsPage` for a workflow whose steps are known.
    """

    number: int
    task: str
    skill: str
    version: str
    state: str
    is_workflow: bool
    parent: str
    key: str
    principal: str
    tags: Tags
    traceparent: str
    accepted_wall_ns: int
    redriven_wall_ns: int
    settled_wall_ns: int
    attempts: int
    spent: Amounts
    accepted_by: bytes
    cancelled_by: str
    error_kind: str
    error_message: str
    input: bytes
    result: bytes
    input_schema: bytes
    result_schema: bytes
    steps: bytes = b""
    line: LedgerLine | None = None
    unpriced: tuple[Unpriced, Unpriced] = ((), ())


class LeaderAnswered(msgspec.Struct, frozen=True, tag="tasks.leader-answered"):
    """A partition leader's answer to the request in an `AskLeader`, or a refusal.

    Besides the leader's own refusals, that may be Unavailable or OutcomeUnknown.
    """

    request: int
    answer: LeaderAnswer


class WorkAnnounced(msgspec.Struct, frozen=True, tag="tasks.work-announced"):
    """A leader has a ready task for the takers that wait for a queue with these labels."""

    queue: str
    labels: tuple[str, ...]


class EndsRead(msgspec.Struct, frozen=True, tag="tasks.ends-read"):
    """The answer to `ReadEnds`: a page of the runs that have ended in a partition."""

    told: EndsTold


class TasksAttached(msgspec.Struct, frozen=True, tag="tasks.attached"):
    """Confirms a subscription to tasks' outcomes (`AttachTasks`), and names the unknown tasks.

    The outcomes of those that have ended already come right after.
    """

    request: int
    unknown: tuple[str, ...]


class TasksRedriven(msgspec.Struct, frozen=True, tag="tasks.redriven"):
    """The answer to `RedriveTasks`: the redriven tasks, and (task, reason) for the others."""

    request: int
    tasks: tuple[str, ...]
    refused: tuple[tuple[str, str], ...]
    silent: tuple[bytes, ...] = ()
    """Members that have not answered."""
    unavailable: tuple[int, ...] = ()
    """The partitions for which no leader has answered."""
    outcome_unknown: tuple[str, ...] = ()
    """Those of `refused` that may have been redriven by a leader that has not answered."""
    has_more: bool = False
    """Whether there are more tasks to redrive than one request takes."""


class TasksResumed(msgspec.Struct, frozen=True, tag="tasks.resumed"):
    """These tasks had ended, and resume because the workflow that called them was redriven."""

    tasks: tuple[str, ...]


class RunAnswered(msgspec.Struct, frozen=True, tag="tasks.run-answered"):
    """The answer to `AskAboutRun`. `answer` is None if no peer that answered has the run."""

    request: int
    answer: RunAnswer | None
    silent: tuple[bytes, ...] = ()
    unavailable: str = ""
    """Why it is not known whether the task exists; empty if that is known."""


class RegisterSwapped(msgspec.Struct, frozen=True, tag="tasks.register-swapped"):
    """The answer to `SwapRegister`.

    Attributes:
        reason: Empty if the swap was made, and ``changed`` if the register held something else.
            Without an answer from its partition it is ``unavailable`` if nothing has changed, and
            otherwise ``unknown``; `text` says why.
        value: What the register held after the swap.
    """

    request: int
    reason: str
    value: bytes | None = None
    text: str = ""


class CancelAnswered(msgspec.Struct, frozen=True, tag="tasks.cancel-answered"):
    """The answer to `CancelTasks`: the task's state now, or "" where nobody knows it."""

    request: int
    task: str
    state: str
    unavailable: str = ""
    """Why it is not known whether the task exists; empty if that is known."""


class Drained(msgspec.Struct, frozen=True, tag="tasks.drained"):
    """After `Drain`: nothing runs here and every result is acknowledged.

    The `undecided` tasks in this peer's local store resume when it is restarted.
    """

    undecided: int


class BreakerChanged(msgspec.Struct, frozen=True, tag="tasks.breaker-changed"):
    """A skill's circuit breaker for a peer: ``closed``, ``open`` or ``half-open`` now.

    `faults` of the `outcomes` in the window are the peer's; `pause_ns` until it is half open.
    """

    peer: bytes
    skill: str
    version: str
    state: str
    faults: int
    outcomes: int
    pause_ns: int = 0


class BreakerView(msgspec.Struct, frozen=True):
    """A circuit breaker as `mesh peers` and `mesh why` show it. It half-opens in `retry_ns`."""

    peer: bytes
    skill: str
    version: str
    state: str
    faults: int
    outcomes: int
    budget_left: int
    retry_ns: int


class OfferPosted(msgspec.Struct, frozen=True, tag="tasks.offer-posted"):
    """Asks to write on the blackboard that this leader has tasks for idle peers.

    This belongs to the strategy ``board``, in which peers claim work instead of bidding for it.
    `units` is the total number of places wanted under `number`. `tag` names the skill's offer.
    """

    leader: bytes = msgspec.field(name="custodian")
    tag: str
    skill: str
    version: str
    requires: tuple[str, ...]
    number: int
    units: int
    avoid: tuple[bytes, ...] = ()
    """Peers that need not claim: no task that waits may run there now."""


class PlacesClaimed(msgspec.Struct, frozen=True, tag="tasks.places-claimed"):
    """Asks to write on the blackboard that this peer will take tasks of a leader's offer.

    `claimer` is this peer, and `places` is how many it has claimed of that offer in all.
    """

    leader: bytes = msgspec.field(name="custodian")
    tag: str
    claimer: bytes
    number: int
    places: int
    load_ms: int


class ClaimsDecided(msgspec.Struct, frozen=True, tag="tasks.claims-decided"):
    """A leader has shared out its offered tasks among the peers that claimed them.

    Each of `claims` is (peer, places claimed, load in ms, tasks given). `lot` is the lot of the
    attempts that result from it.
    """

    lot: str
    skill: str
    version: str
    claims: tuple[tuple[bytes, int, int, int], ...]


class LoadObserved(msgspec.Struct, frozen=True, tag="tasks.load-observed"):
    """Reports this peer's load to gossip, and to the machines here that choose among peers."""

    peer: bytes
    load_ms: int


class LeaseAsked(msgspec.Struct, frozen=True):
    """Asks the electors' log to acquire, renew or release an exclusive task's lease.

    `LeaseTold` answers. `verb` is ``acquire`` for `holder`, or ``renew`` or ``release`` by `token`.
    A repeated `request` is a retry of the same request, which is sent to other peers as well.
    """

    request: int
    verb: str
    name: str
    holder: str
    token: int
    ttl_ms: int
    follows_release: bool = False
    """It waits for the same commit as the release before it, so that it is not refused."""
    vector: bytes = b""
    """What the holder has seen of the blackboard, for the next one."""


class AgentsJudged(msgspec.Struct, frozen=True, tag="tasks.agents-judged"):
    """An agent's circuit breaker has changed, so the core has to send `HostSkills` again."""


class WaitingDeclared(msgspec.Struct, frozen=True, tag="tasks.waiting-declared"):
    """A skill that was just deployed here lets its calls wait while no worker hosts it.

    If `spec` is None, the skill's calls no longer wait.
    """

    skill: str
    spec: SkillSpec | None


class SharesChanged(msgspec.Struct, frozen=True, tag="tasks.shares-changed"):
    """Asks to write this leader's statistics on agents to the blackboard, as (key, value)."""

    shares: tuple[tuple[str, bytes], ...]


class ScoreCommitted(msgspec.Struct, frozen=True, tag="tasks.score-committed"):
    """A score is stored with its task. `previous` is the value that it has replaced."""

    skill: str
    version: str
    score: Score
    previous: int | None


class RosterReceived(msgspec.Struct, frozen=True, tag="tasks.roster-received"):
    """A peer has asked for this peer's list of remote workers, or has sent a page of its own."""

    peer: bytes
    message: ListWorkers | WorkersListed


class RunJob(msgspec.Struct, frozen=True):
    """One attempt to run here. Durations are the remaining milliseconds; 0 for none."""

    leader: bytes
    task: str
    term: int
    attempt: int
    skill: str
    version: str
    input: msgspec.Raw
    timeout_ms: int
    deadline_ms: int
    depth: int
    traceparent: str
    parent: str
    space: str
    principal: str
    fencing_token: int = 0
    tracestate: str = ""
    steps: int = 0
    """The number of recorded steps plus one; 0 if the sender does not record steps."""
    state: msgspec.Raw = NIL
    budget: Amounts | None = None
    workflow: WorkflowProgress | None = None
    scheduled_ms: int = 0
    event: TopicEvent | None = None
    keyed_ms: int = 0
    group: tuple[str, ...] | None = None
    """The labels of the remote workers that are to run it, or None for the peer's own agents."""
    sensitive: bytes = b""
    seller: str = ""
    """The remote worker whose price was accepted, or "" if any of the group may run it."""
    cause: bytes = b""
    is_board_stale: bool = False
    left: Amounts | None = None
    """How much its budgets had left when it was sent, if they stop it beyond that."""
    began_ms: int = 0
    shuns_restricted: bool = False
    """It works for a voter, and no restricted worker may run it."""
    agents: tuple[str, ...] = ()
    """If its group has several agents, the ids of those that may run it, the chosen one first."""


class RunQuote(msgspec.Struct, frozen=True, tag="tasks.run-quote"):
    """Tells this peer's workers to have an agent quote for a task (a `Perform`).

    `group` identifies the agent. Its answer comes as `QuoteGiven`.
    """

    number: int
    group: tuple[str, ...]
    request: QuoteRequest
    timeout_ms: int


class StopQuote(msgspec.Struct, frozen=True, tag="tasks.stop-quote"):
    """Tells this peer's workers to stop a quote handler whose time is up (a `Perform`)."""

    number: int


class RunJobs(msgspec.Struct, frozen=True, tag="tasks.run-jobs"):
    """Tells this peer's workers to run these attempts (a `Perform`). `JobsEnded` reports back.

    They are all for the same skill and group.
    """

    jobs: tuple[RunJob, ...]


class StopJobs(msgspec.Struct, frozen=True, tag="tasks.stop-jobs"):
    """Tells this peer's workers to stop attempts, each as (leader, task, attempt) (a `Perform`).

    `reason` is ``cancelled`` or ``timeout``; the worker side answers with `JobsEnded`.
    """

    jobs: tuple[tuple[bytes, str, int], ...]
    reason: str


class JobBrought(msgspec.Struct, frozen=True, tag="tasks.job-brought"):
    """Says whether an attempt may go on here after its remote worker came from another peer.

    It answers `BringJobs`. If `run` is None, the attempt has been superseded.
    """

    task: str
    attempt: int
    run: RunJob | None


class ReturnJobs(msgspec.Struct, frozen=True, tag="tasks.return-jobs"):
    """Tells this peer's workers to give these attempts back unless they have started (a `Perform`).

    The worker side answers with `JobsEnded`, status ``returned``, for those, and not at all
    for the others.
    """

    jobs: tuple[tuple[bytes, str, int], ...]


class ResumeJobs(msgspec.Struct, frozen=True, tag="tasks.resume-jobs"):
    """Tells this peer's workers that these parked attempts have a slot again (a `Perform`).

    Each is (leader, task, attempt).
    """

    jobs: tuple[tuple[bytes, str, int], ...]
