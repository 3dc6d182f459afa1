"""What a crew keeps in its mesh, and under which names. docs/reference/formats.md lists it too.

Each entry of the blackboard has one kind of writer. A run writes the `Header` and each `Item`.
People append each `Order`. Only an item's workflow writes its `Progress`.

Later releases must read all these, so add only fields with defaults. An open workflow has also
recorded a digest of each `Progress`, and its replay finds new fields quickly only if they stand
together. So add them at the end of `Progress`, or to a struct that omits its defaults.
"""

import hashlib
from collections.abc import Mapping, Sequence
from typing import Any, Literal, NamedTuple

import msgspec

from mesh import BlobRef

SPACE = "mesh-crew/"
HEADERS = f"{SPACE}crews/"
VERSION = "1"
"""The version of the crew's skills. Calls name it, so that no worker can draw them to its own."""
HISTORY_LIMIT, NAMED_LIMIT = 30, 20
OWN_MACHINE = "+"
"""Stands for every host that runs the crew. No lent machine can have this name."""
BASE = "_base"
"""The id of the item that merges the crew's base. No backlog's item can have it."""

Stage = Literal[
    "blocked", "ready", "working", "testing", "reviewing", "landing", "needs-person", "landed",
    "cancelled",
]  # fmt: skip
Ending = Literal[
    "done", "exited", "unsaid", "partial", "blocked", "timeout", "reservation", "failed",
    "refused", "stopped",
]  # fmt: skip
"""How an attempt has ended. Without a last line that says so, a command of the user's own has
``exited``, and a known agent has left it ``unsaid``. A hook has ``refused`` its commit, and one is
``stopped`` that only hands in the work that was saved for an earlier version of its item."""
Obstacle = Literal["", "budget", "agents", "landing", "other"]
"""What has stopped an item. The first three would stop other items too."""
Wait = Literal["", "voters", "other"]
Goal = Literal["old-tests", "test", "land"]
"""What the queue is to do with a change: run the tests that the branch had before it, test it on
the tip, or test and land it."""


def digest(*texts: str) -> str:
    """Return a digest that tells texts apart."""
    return hashlib.sha256("\0".join(texts).encode(errors="replace")).hexdigest()[:32]


def clipped(text: str, limit: int, *, keeps_end: bool = False) -> str:
    """Return a text of about `limit` bytes at most, which says if something was left out."""
    data = text.encode(errors="replace")
    if len(data) <= limit:
        return data.decode()
    gap = f"[{len(data) - limit:,} bytes are left out]"
    if keeps_end:
        return f"{gap}\n{data[-limit:].decode(errors='ignore')}"
    return f"{data[:limit].decode(errors='ignore')} {gap}"


def named(texts: Sequence[str]) -> list[str]:
    """Return some names, as far as an item's progress has room for them."""
    more = [f"… and {len(texts) - NAMED_LIMIT:,} more"] * (len(texts) > NAMED_LIMIT)
    return [*(clipped(each, 150) for each in texts[:NAMED_LIMIT]), *more]


class Names(NamedTuple):
    """The names of one crew's skills and entries. A crew is a backlog with its target branch."""

    crew: str

    def skill(self, job: str) -> str:
        """Return the name of one of its skills."""
        return f"crew.{self.crew}.{job}"

    def key(self, *parts: str) -> str:
        """Return the key of an entry. With an empty last part, that is a prefix."""
        return "/".join([f"{SPACE}{self.crew}", *parts])

    @property
    def header(self) -> str:
        """The key of its `Header`."""
        return HEADERS + self.crew

    @property
    def principal(self) -> str:
        """The principal that has its bill and its budget."""
        return f"crew.{self.crew}"


class Header(msgspec.Struct, frozen=True):
    """A crew, as its latest run has described it.

    Attributes:
        settings: A digest of each setting that all hosts should share.
        host: The host of that run, and `began` its start.
        rules: The value of each setting that they must share. Release 0.6 has stored none.
        file: The backlog's path, from the top of that host's checkout if it is in there.
    """

    crew: str
    backlog: str
    repository: str
    branch: str
    budget: dict[str, float]
    settings: dict[str, str]
    host: str
    began: float
    rules: dict[str, Any] = {}
    file: str = ""


class Followed(msgspec.Struct, frozen=True):
    """A crew's base, and its latest commit that the crew's branch is known to have."""

    base: str = ""
    merged: str = ""


class Merging(msgspec.Struct, frozen=True):
    """A commit of the base that is to be merged.

    Attributes:
        since: The commit that was merged before it, or "".
        is_rewritten: Whether the base has dropped that one.
    """

    base: str
    commit: str
    since: str = ""
    is_rewritten: bool = False


class Request(msgspec.Struct, frozen=True, omit_defaults=True):
    """Which of the requests with an item's id is the present one, and what has been seen of it.

    Attributes:
        follows: The digest with which the request before it has landed, or "" for the first.
        number: How many requests since that one a person has settled without a commit.
        doubt: Why it may be a new request, unless that is certain. It then waits for a person.
        since: The time up to which git's versions of the backlog were known when it began.
        is_copy: Whether the backlog has had it beside another item that has landed with its text.
            It is then not that item under a new name.
        left: How it has left the backlog, if git's history does not show that.
        ticked: How many done items have had its id: lately, and `most_ticked` at most.
        is_reopened: Whether its issue has ever been reopened, if its tracker has said so.
        updated: When its issue has last changed, or 0 if its tracker has not said so.
        title: Its title, if an edit of that has changed the request. It then counts as its text.
    """

    follows: str = ""
    number: int = 0
    doubt: str = ""
    since: float = 0.0
    is_copy: bool = False
    left: Literal["", "missing", "closed"] = ""
    ticked: int = 0
    most_ticked: int = 0
    is_reopened: bool | None = None
    updated: float = 0.0
    title: str = ""

    def digest(self, of_text: str) -> str:
        """Return its digest, given that of its text. The first request has the text's own."""
        of_text = digest(of_text, *self.title.casefold().split()) if self.title else of_text
        return digest(of_text, self.follows, str(self.number)) if self.follows else of_text

    def has_landed(self, commits: Mapping[str, str]) -> bool:
        """Return whether it has landed with any text, given its id's commits, the newest first."""
        return next(iter(commits), self.follows) != self.follows


class Item(msgspec.Struct, frozen=True):
    """One item of a backlog.

    Attributes:
        after: The ids of its predecessors.
        position: Its place in the backlog.
        former_id: The id that it had before it was renamed, whose work it continues.
        is_numbered: Whether its id is a tracker's, and so stays when its title changes.
        context: What its prompts add, such as its issue's comments. A change to it revises nothing.
        merge: What it merges, if it is the item `BASE`.
        is_unlisted: Whether it is missing from a tracker's list that may be only a first page.
        request: None if only release 0.7 or an earlier one has stored it.
    """

    id: str
    title: str
    text: str
    after: list[str] = []
    position: int = 0
    is_removed: bool = False
    former_id: str = ""
    is_numbered: bool = False
    context: str = ""
    merge: Merging | None = None
    is_unlisted: bool = False
    request: Request | None = None

    @property
    def text_digest(self) -> str:
        """The value of its trailer `Mesh-Text`. Line breaks and indentation do not count."""
        of_text = digest(*self.text.split())
        return of_text if self.request is None else self.request.digest(of_text)


class Order(msgspec.Struct, frozen=True):
    """What a person has decided about an item.

    Attributes:
        text_digest: The item's text at that time.
        note: Further instructions for the agent, or "" if this is an acceptance.
        tree: The tree that is accepted, or "" if the item had no change.
        time: When it was given. That is later than for each order which its person could see.
        question: The agent's words that the note answers, or that the acceptance passes over.
        redoes: The commit that does not count as the item's landing, because it is from before
            the crew began.
        id: What the trailer `Mesh-Order` calls it. Release 0.6 has given none, and 0.7 none to an
            acceptance.
        asked_by: The task of the attempt that has asked the `question`.
        landing: The item's `Progress.landing` at that time.
        seen: The `key` of each order that its person had seen, or None before release 0.8.
    """

    text_digest: str
    by: str
    note: str = ""
    tree: str = ""
    time: float = 0.0
    question: str = ""
    redoes: str = ""
    id: str = ""
    asked_by: str = ""
    landing: str = ""
    seen: list[str] | None = None

    @property
    def key(self) -> str:
        """Tells it from the item's other orders, even if it has no id."""
        return self.id or digest(self.by, repr(self.time), self.note, self.tree)[:8]

    def fits(self, progress: "Progress") -> bool:
        """Return whether its person knew of what keeps the item waiting: a question or a revert."""
        is_known = not progress.question or self.names_question(progress)
        return is_known and self.names_landing(progress)

    def names_landing(self, progress: "Progress") -> bool:
        """Return whether its person knew of the item's latest landing, and of any revert of it."""
        return self.seen is None or progress.landing in ("", self.landing)

    def names_question(self, progress: "Progress") -> bool:
        """Return whether it was given for an item's open question, and not for an earlier one."""
        asked = progress.question, progress.asked_by
        return self.seen is None or (self.question, self.asked_by) == asked


class Snapshot(msgspec.Struct, frozen=True):
    """Files that any host with the same commits can rebuild.

    Attributes:
        bases: The commits whose merge the patch applies to. Usually that is one commit. For the
            item `BASE`, they are the base's commit and the branch's.
        contents: What travels beside the patch, such as the contents of LFS files.
        is_merge: Whether the first of `bases` is a commit of the base that an item's agent has
            merged. It is not stored otherwise, because a certificate names a snapshot's digest.
    """

    bases: list[str]
    patch: BlobRef | None = None
    contents: list[Any] = []
    is_merge: bool | msgspec.UnsetType = msgspec.UNSET

    def sides(self, item: str) -> tuple[str, list[str]]:
        """Return the commit of the base that an item's change merges or "", and its other bases."""
        is_merge = self.is_merge is True or item == BASE
        return (self.bases[0], self.bases[1:]) if is_merge else ("", self.bases)


class Change(msgspec.Struct, frozen=True):
    """All that agents have done for an item so far.

    Attributes:
        agent: The agent that has worked on it last.
        machine: That agent's machine, as far as its receipt proves it, or else "".
        task: That agent's task.
        tests: The test files that it adds, changes or deletes, each after the letter A, M or D.
    """

    snapshot: Snapshot
    tree: str
    agent: str = ""
    machine: str = OWN_MACHINE
    summary: str = ""
    task: str = ""
    files: int = 0
    tests: list[str] = []
    warnings: list[str] = []


class Setback(msgspec.Struct, frozen=True):
    """A failed test, a rejection or an unresolved conflict, for which an agent gets the blame."""

    agent: str
    reason: str


class Review(msgspec.Struct, frozen=True):
    """What one reviewer has said of a tree."""

    reviewer: str
    tree: str
    is_approved: bool
    text: str


class Tested(msgspec.Struct, frozen=True):
    """The latest run of an item's tests.

    Attributes:
        commit: The commit on which they have passed, or "" if they have failed.
        settings: A digest of the shell lines that have run.
        failed_before: Whether `item_test` has failed without the change, or None without one.
    """

    commit: str
    settings: str
    output: BlobRef | None = None
    is_flaky: bool = False
    failed_before: bool | None = None


class Share(msgspec.Struct, frozen=True):
    """One agent's attempts at an item, and the latest error among those that have failed."""

    attempts: int = 0
    usd: float = 0.0
    failed: int = 0
    error: str = ""
    failed_at: float = 0.0

    @classmethod
    def of_failure(cls, error: str, time: float, attempts: int) -> "Share":
        """Return the share of a failure, whose attempt may have been counted already."""
        return cls(attempts, 0.0, 1, clipped(" ".join(error.split()), 300), time)

    def plus(self, other: "Share") -> "Share":
        """Return the sum of two shares."""
        latest = max(self, other, key=lambda each: each.failed_at)
        sums = self.attempts + other.attempts, self.usd + other.usd, self.failed + other.failed
        return Share(*sums, latest.error, latest.failed_at)


class Event(msgspec.Struct, frozen=True):
    """A line of an item's history."""

    time: float
    text: str


class Report(msgspec.Struct, frozen=True, omit_defaults=True):
    """What an agent's machine says of an attempt, beside its change.

    Attributes:
        words: What is left, the agent's question, its error, or what a hook has printed.
        subject: The subject that the agent has given its commit.
        trailers: The trailers that a hook has added to the message.
        denied: The commands that the agent was not allowed to run.
        dropped: The files that were too large to store.
        retries: How often the agent may be tried again if it has failed.
        pulled: The newest commits of others that its files build on, beyond the item's branch.
    """

    ending: Ending
    words: str = ""
    subject: str = ""
    trailers: list[str] = []
    denied: list[str] = []
    dropped: list[str] = []
    retries: int = 0
    pulled: list[str] = []


class Checked(msgspec.Struct, frozen=True, omit_defaults=True):
    """What the checks have found in a change.

    Attributes:
        settings: A digest of the settings on which that depends.
        concerns: The reasons for which a person has to see it.
        old_tests: How it fares with the tests that the branch had, or "" if it leaves those alone.
        evidence: The end of their output, if they have failed.
        is_flaky: Whether they have passed only at the second try.
    """

    settings: str
    concerns: list[str] = []
    old_tests: Literal["", "due", "passed", "failed"] = ""
    evidence: str = ""
    is_flaky: bool = False


class Queued(msgspec.Struct, frozen=True):
    """An item's request to the queue. The verdict is a message whose name is the `ticket`."""

    ticket: str
    goal: Goal
    since: float


class Progress(msgspec.Struct):
    """How far an item has come. Only `stages` changes it.

    Attributes:
        runs: How many workflows have been started for it.
        workflow: The task of the one that is open, or "".
        failed_workflow: The task of one that has failed, which only release 0.6 has noted here.
        note: What it waits for, or what there is to know about its end.
        revision: A digest of the text and the notes that its counters refer to.
        orders: How many orders it had when they were last taken in.
        needs_work: Whether an agent has to work before anything is tested.
        evidence: Why the change has gone back, for the next agent.
        conflicts: How often its change has conflicted with the branch.
        has_markers: Whether an agent has been given conflict markers, and may have left some.
        idle: The agents that have changed nothing.
        warnings: What their checkouts have warned of, such as work that was left on a branch.
        accepted: The tree that a person has accepted.
        verdict: What the review of its tree has come to, or "" before that.
        obstacle: Something that stops it for now, and that the next run tries again.
        pauses: How often in a row it has had to wait.
        commit: The commit as which it has landed.
        is_publishing: Whether `publish` has yet to succeed for that commit.
        last_task: The latest task of an agent for it, which has a transcript.
        spent: What it has cost so far, by unit.
        spent_earlier: The part of that from before its latest workflow.
        shares: The share of each agent that has worked on it or reviewed it.
        seconds: How long it had been under way at its latest turn, which was `turned`.
        changed: When its stage last changed.
        wait: What it waits for, while `pauses` is not 0.
        budget: The limits with which its latest workflow was started.
        report: That of the latest attempt which has led to its change.
        question: What an agent has to have answered before it goes on.
        is_reminded: Whether the agent is being asked once more how it has ended.
        failures: How many attempts in a row have failed after some work.
        scales: By how much the reservation of each agent has grown.
        dropped: The files that its change lacks, because they were too large to store.
        rewritten: The tracked files that its latest tests have changed.
        reverted: The latest commit that is known to have reverted it.
        queued: What its workflow has asked of the queue, until that has answered.
        contested: The paths in which it has conflicted, until it lands or has a setback. Other
            changes to them wait for it.
        merging: The base's commit that all this refers to, if it is the item `BASE`.
        is_base_sound: Whether that commit has passed the tests alone.
        given: The ids of the instructions that `revision` includes.
        carried_out: The ids of the instructions with which an attempt has ended well.
        earlier_commits: The commits as which it had landed before its present change, if the
            branch still has one. The oldest is first.
        placeholders: The files in which its change has the placeholder of a removed secret.
    """

    id: str
    runs: int = 0
    workflow: str = ""
    failed_workflow: str = ""
    stage: Stage = "ready"
    note: str = ""
    revision: str = ""
    orders: int = 0
    needs_work: bool = True
    change: Change | None = None
    evidence: str = ""
    setbacks: list[Setback] = []
    conflicts: int = 0
    has_markers: bool = False
    idle: list[str] = []
    warnings: list[str] = []
    accepted: str | None = None
    tested: Tested | None = None
    verdict: Literal["", "approved"] = ""
    reviews: list[Review] = []
    certificate: BlobRef | None = None
    obstacle: str = ""
    pauses: int = 0
    commit: str = ""
    is_publishing: bool = False
    last_task: str = ""
    spent: dict[str, float] = {}
    spent_earlier: dict[str, float] = {}
    shares: dict[str, Share] = {}
    seconds: float = 0.0
    turned: float = 0.0
    changed: float = 0.0
    history: list[Event] = []
    obstacle_kind: Obstacle = ""
    wait: Wait = ""
    budget: dict[str, float] = {}
    report: Report | None = None
    question: str = ""
    is_reminded: bool = False
    failures: int = 0
    scales: dict[str, int] = {}
    dropped: list[str] = []
    checked: Checked | None = None
    rewritten: list[str] = []
    reverted: str = ""
    queued: Queued | None = None
    contested: list[str] = []
    merging: str = ""
    is_base_sound: bool = False
    given: list[str] = []
    carried_out: list[str] = []
    earlier_commits: list[str] = []
    placeholders: list[str] = []

    @property
    def tree(self) -> str:
        """The tree of its change, or "" if it has none."""
        return "" if self.change is None else self.change.tree

    @property
    def asked_by(self) -> str:
        """The task of the attempt whose question is open, or ""."""
        return self.last_task if self.question else ""

    @property
    def landing(self) -> str:
        """The commit as which it has landed and the latest revert, or "" if it has not landed."""
        return self.commit and f"{self.commit} {self.reverted}".strip()

    def lacks(self, order: Order) -> bool:
        """Return whether an order is an instruction that no attempt is known to have finished."""
        return bool(order.note) and order.seen is not None and order.id not in self.carried_out

    @property
    def version(self) -> tuple[int, float]:
        """Grows with each turn of its workflows."""
        return self.runs, self.turned

    def log(self, text: str) -> None:
        """Add a line to its history, whose oldest lines are replaced by one that says so."""
        history = [*self.history, Event(self.turned, clipped(" ".join(text.split()), 200))]
        if len(history) > HISTORY_LIMIT:
            history[:2] = [Event(history[1].time, "(earlier lines are left out)")]
        self.history = history


class Returned(msgspec.Struct, frozen=True):
    """An agent's result. It may come from a machine that is not trusted.

    Attributes:
        base: The commit that its patch applies to, or "" if the item was outdated.
        report: None if it comes from release 0.6.
    """

    agent: str
    base: str = ""
    summary: str = ""
    patch: BlobRef | None = None
    lfs: list[dict[str, Any]] = []
    warnings: list[str] = []
    report: Report | None = None

    @property
    def receipt(self) -> str:
        """What its machine writes under its own prefix, to prove where it has come from."""
        report = [msgspec.json.encode(self.report).decode()] if self.report else []
        patch = self.patch.blob if self.patch else ""
        return digest(self.agent, self.base, self.summary, patch, *report)


class Question(msgspec.Struct, frozen=True):
    """What reviewers are asked, and what a certificate therefore names.

    Attributes:
        old_tests: The output of the tests that the branch had, if they fail on the change.
    """

    item: str
    revision: str
    base: str
    tree: str
    snapshot: Snapshot
    old_tests: str = ""


class Verdict(msgspec.Struct, frozen=True):
    """What the queue, or one run of the tests, has found.

    Attributes:
        kind: With ``held`` it is asked again after a pause, with ``unapproved`` the change is
            reviewed again, and with ``obstacle`` or ``unlandable`` it waits for a person.
        evidence: The end of the output of tests that have failed.
        rewritten: The tracked files that the tests have changed.
        is_flaky: Whether the branch's own tests have passed only at the second try.
        is_timeout: Whether the tests have failed by running out of time.
        paths: The paths of a conflict, or of the placeholders that are an obstacle.
    """

    kind: Literal[
        "landed", "passed", "failed", "conflict", "held", "outdated", "unapproved", "obstacle",
        "unlandable",
    ]  # fmt: skip
    note: str = ""
    tested: Tested | None = None
    evidence: str = ""
    rewritten: list[str] = []
    is_flaky: bool = False
    is_timeout: bool = False
    paths: list[str] = []


class Place(msgspec.Struct, frozen=True):
    """How a change stands in the queue.

    Attributes:
        number: 1 for the next to land on its branch, or None while it is tested outside the queue.
        note: What it waits for.
    """

    item: str
    number: int | None
    note: str
    has_passed: bool = False


class Presence(msgspec.Struct, frozen=True):
    """What a host says of itself while it runs the crew.

    Attributes:
        slots: How many tests it takes at once.
        since: From when it has been willing to keep the queue, or None if it is not.
        places: The queue, if it keeps that, and `notices` what every run should say about it.
    """

    slots: int
    since: float | None = None
    places: list[Place] = []
    notices: list[str] = []
