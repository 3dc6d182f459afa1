"""What a crew keeps in its mesh, and under which names. docs/reference/formats.md lists it too.

Each entry of the blackboard has one kind of writer. A run writes the `Header` and each `Item`.
People append each `Order`. An item's workflow writes its `Progress` while it is open, and a run
writes it at other times. Later releases must read all these, so add only fields with defaults.
"""

import hashlib
from typing import Any, Literal, NamedTuple

import msgspec

from mesh import BlobRef

SPACE = "mesh-crew/"
HEADERS = f"{SPACE}crews/"
VERSION = "1"
"""The version of the crew's skills. Calls name it, so that no worker can draw them to its own."""
HISTORY_LIMIT = 30
OWN_MACHINE = "+"
"""Stands for every host that runs the crew. No lent machine can have this name."""

Stage = Literal[
    "blocked", "ready", "working", "testing", "reviewing", "landing", "needs-person", "landed",
    "cancelled",
]  # fmt: skip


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
    """

    crew: str
    backlog: str
    repository: str
    branch: str
    budget: dict[str, float]
    settings: dict[str, str]
    host: str
    began: float


class Item(msgspec.Struct, frozen=True):
    """One item of a backlog.

    Attributes:
        after: The ids of its predecessors.
        position: Its place in the backlog.
        former_id: The id that it had before it was renamed, whose work it continues.
    """

    id: str
    title: str
    text: str
    after: list[str] = []
    position: int = 0
    is_removed: bool = False
    former_id: str = ""

    @property
    def text_digest(self) -> str:
        """The value of its trailer `Mesh-Text`. Line breaks and indentation do not count."""
        return digest(*self.text.split())


class Order(msgspec.Struct, frozen=True):
    """What a person has decided about an item.

    Attributes:
        text_digest: The item's text at that time.
        note: Further instructions for the agent, or "" if this is an acceptance.
        tree: The tree that is accepted, or "" if the item had no change.
    """

    text_digest: str
    by: str
    note: str = ""
    tree: str = ""


class Snapshot(msgspec.Struct, frozen=True):
    """Files that any host with the same commits can rebuild.

    Attributes:
        bases: The commits whose merge the patch applies to. Usually that is one commit.
        contents: What travels beside the patch, such as the contents of LFS files.
    """

    bases: list[str]
    patch: BlobRef | None = None
    contents: list[Any] = []


class Change(msgspec.Struct, frozen=True):
    """All that agents have done for an item so far.

    Attributes:
        agent: The agent that has worked on it last.
        machine: That agent's machine, as far as its receipt proves it, or else "".
        task: That agent's task.
        tests: The test files that it changes or deletes, each after the letter M or D.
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

    def plus(self, other: "Share") -> "Share":
        """Return the sum of two shares."""
        latest = max(self, other, key=lambda each: each.failed_at)
        sums = self.attempts + other.attempts, self.usd + other.usd, self.failed + other.failed
        return Share(*sums, latest.error, latest.failed_at)


class Event(msgspec.Struct, frozen=True):
    """A line of an item's history."""

    time: float
    text: str


class Progress(msgspec.Struct):
    """How far an item has come. `stages` has the rules by which it changes.

    Attributes:
        runs: How many workflows have been started for it.
        workflow: The task of the one that is open, or "".
        failed_workflow: The task of one that has failed. The next run redrives it.
        note: What it waits for, or what there is to know about its end.
        revision: A digest of the text and the notes that its counters refer to.
        orders: How many of its orders have been taken in.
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

    @property
    def tree(self) -> str:
        """The tree of its change, or "" if it has none."""
        return "" if self.change is None else self.change.tree

    def log(self, time: float, text: str) -> None:
        """Add a line to its history, whose oldest lines are replaced by one that says so."""
        history = [*self.history, Event(time, clipped(" ".join(text.split()), 200))]
        if len(history) > HISTORY_LIMIT:
            history[:2] = [Event(history[1].time, "(earlier lines are left out)")]
        self.history = history


class Returned(msgspec.Struct, frozen=True):
    """An agent's result. It may come from a machine that is not trusted.

    Attributes:
        base: The commit that its patch applies to, or "" if the item was outdated.
    """

    agent: str
    base: str = ""
    summary: str = ""
    patch: BlobRef | None = None
    lfs: list[dict[str, Any]] = []
    warnings: list[str] = []

    @property
    def receipt(self) -> str:
        """What its machine writes under its own prefix, to prove where it has come from."""
        return digest(self.agent, self.base, self.summary, self.patch.blob if self.patch else "")


class Question(msgspec.Struct, frozen=True):
    """What reviewers are asked, and what a certificate therefore names."""

    item: str
    revision: str
    base: str
    tree: str
    snapshot: Snapshot
