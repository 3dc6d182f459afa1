"""Says how a crew's items stand, for the terminal and the web UI. It needs no repository.

The fields of `Row`, `Details` and `Bill` are keys of ``--json``, so they stay.
"""

import base64
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Literal, NamedTuple

import msgspec

from mesh import BlobRef, Client, MeshError
from mesh.crew.board import HOSTS, ITEMS, ORDERS, SHARES, CrewBoard
from mesh.crew.errors import CrewError
from mesh.crew.landing.presence import keeper
from mesh.crew.orders import against_accepting, reason_not_to_accept
from mesh.crew.records import (
    HEADERS,
    Event,
    Header,
    Item,
    Order,
    Place,
    Presence,
    Progress,
    Share,
    Stage,
)
from mesh.crew.stages import counting
from mesh.external_programs.changes import listed
from mesh.external_programs.transcripts import transcript_of

ACTIVE = ("working", "testing", "reviewing", "landing")
TASKS_LIMIT = 10_000
UNASSIGNED = "(unassigned)"
"""The row of the bill for attempts that were cancelled or lost, or have yet to be taken in."""


class Activity(NamedTuple):
    """The open task of an item's stage, or its place. `agent` is what that task says of itself."""

    job: str
    task: str
    is_running: bool
    agent: str
    waits_for: str
    run_began: float
    place: Place | None = None


class Row(msgspec.Struct, frozen=True):
    """One item.

    Attributes:
        round: One more than its setbacks, or 0 before it has begun.
        seconds: How long it has been under way, without its waits for a person.
        note: What it waits for, or what there is to know about its end.
        warnings: What a person should check, such as changed tests.
        tested: How its change has fared in the tests, or None if it has no change.
        question: What its agent needs to know before it can go on.
        is_settled: Whether it is done with. One that has landed may have yet to be published.
        answer: What a person has decided about it, until a run has taken that in.
        place: Its place in the queue, from 1, or None if it is not in that.
    """

    item: str
    title: str
    stage: Stage
    agent: str | None
    round: int
    seconds: float
    usd: float
    tokens: int
    commit: str | None
    note: str
    warnings: list[str]
    is_settled: bool
    tested: Literal["passed", "failed", "not run"] | None = None
    question: str = ""
    answer: str = ""
    place: int | None = None

    @property
    def placed_note(self) -> str:
        """Its note, after its place in the queue if it has one."""
        return self.note if self.place is None else f"place {self.place} in the queue: {self.note}"


class Said(msgspec.Struct, frozen=True):
    """One review."""

    reviewer: str
    approved: bool
    text: str


class Details(msgspec.Struct, frozen=True):
    """All there is to know about one item, beside its row.

    Attributes:
        tree: The id of its change's tree, which is what an acceptance names.
        tests: The output of its latest tests.
        certificate: The certificate of its vote in base64, which `mesh verify` takes decoded.
        history: What has happened to it, including what people have decided.
        against_accepting: If it waits for a person, why an acceptance may not help, or "".
        can_accept: Whether an acceptance would be taken.
        not_carried_out: The positions in `instructions`, from 0, of those that no attempt has
            finished. If the item has landed, an acceptance has waived them.
        earlier_commits: The commits as which it had landed before, which `diff` does not include.
    """

    text: str
    after: list[str]
    instructions: list[str]
    summary: str
    tree: str | None
    diff: str
    tests: str
    reviews: list[Said]
    certificate: str | None
    transcript: list[str]
    history: list[Event]
    task: str | None
    against_accepting: str = ""
    can_accept: bool = False
    not_carried_out: list[int] = []
    earlier_commits: list[str] = []


class AgentBill(msgspec.Struct, frozen=True):
    """One agent's work. Its dollars are what its own program has reported.

    Attributes:
        failed: How many of its attempts have given no result, and `error` why the latest has not.
    """

    agent: str
    attempts: int
    landed: int
    usd: float
    failed: int
    error: str | None


class Bill(msgspec.Struct, frozen=True):
    """What a crew has cost over all its runs and hosts. The total includes the reviews."""

    usd: float
    tokens: int
    budget: dict[str, float]
    agents: list[AgentBill]


def headers(client: Client) -> list[Header]:
    """Return the crews of a mesh."""
    return [msgspec.convert(entry.value, Header) for entry in client.board.ls(HEADERS)]


def read_activities(board: CrewBoard) -> dict[str, Activity]:
    """Return what is going on for each item."""
    found: dict[str, Activity] = {}
    names, header = board.names, board.header()
    tags, began = {"crew": names.crew}, header.began if header else 0.0
    rows = board.client.tasks("accepted", "running", tags=tags, limit=TASKS_LIMIT)
    for row in rows:
        job = row["skill"].removeprefix(names.skill("")).partition("@")[0]
        is_running, item = row["state"] == "running", row["tags"].get("item", "")
        if job != "item" and (is_running or item not in found):
            agent = (row["progress"] or "")[:80] if is_running else ""
            awaited = row["waits_for"] or ""
            found[item] = Activity(job, row["task"], is_running, agent, awaited, began)
    hosts = board.all(HOSTS, Presence)
    for place in hosts[name].places if (name := keeper(hosts)) else ():
        found.setdefault(place.item, Activity("queue", "", True, "", "", began, place))
    return found


def read_rows(board: CrewBoard) -> list[Row]:
    """Return a crew's items in the order of its backlog."""
    progress = board.all_progress()
    is_active = any(each.workflow for each in progress.values())
    activities = _activities_or_stop(board, progress) if is_active else {}
    rows, orders = (
        rows_of(board.all(ITEMS, Item), progress, activities),
        board.all(ORDERS, list[Order]),
    )
    return [_answered(row, progress.get(row.item), orders.get(row.item, ())) for row in rows]


def _answered(row: Row, progress: Progress | None, orders: Sequence[Order]) -> Row:
    if (
        progress is None
        or row.stage not in ("needs-person", "landed")
        or len(orders) <= progress.orders
    ):
        return row
    return msgspec.structs.replace(row, answer=_decided(counting(orders)[-1]))


def _activities_or_stop(board: CrewBoard, items: Iterable[str]) -> dict[str, Activity]:
    if any(row["hosts"] for row in board.client.agents(board.names.skill("item"))):
        return read_activities(board)
    return dict.fromkeys(items, Activity("", "", False, "", "the next `mesh crew run`", 0.0))


def rows_of(
    items: Mapping[str, Item], progress: Mapping[str, Progress], activities: Mapping[str, Activity]
) -> list[Row]:
    """Return the rows of a backlog's items, and of those that were cancelled after some work."""
    undone = {
        id
        for id, item in items.items()
        if not item.is_removed and (id not in progress or progress[id].stage != "landed")
    }
    rows = []
    for item in sorted(items.values(), key=lambda item: (item.is_removed, item.position)):
        own = progress.get(item.id) or Progress(item.id)
        if not item.is_removed or (own.runs and not own.commit):
            awaited = [each for each in item.after if each in undone]
            rows.append(_row(item, own, awaited, activities.get(item.id)))
    return rows


def _row(item: Item, progress: Progress, awaited: list[str], activity: Activity | None) -> Row:
    stage, note, change = progress.stage, progress.note, progress.change
    agent = change.agent if change is not None else None
    if stage == "ready" and awaited:
        stage, note = "blocked", f"it comes after {listed(awaited)}"
    elif stage == "working":
        agent = (activity.agent or None) if activity is not None else None
    if stage in ACTIVE and activity is not None and not activity.is_running and not note:
        note = f"it waits for {activity.waits_for or 'its turn'}"
    place = activity.place if activity is not None and progress.queued else None
    if place is not None and stage in ACTIVE:
        stage, note = "landing" if place.has_passed else stage, place.note
    seconds = progress.seconds
    if progress.workflow and activity is not None and activity.is_running:
        seconds += max(0.0, time.time() - max(progress.turned, activity.run_began))
    is_over = stage == "needs-person" and progress.needs_work and bool(progress.setbacks)
    is_over = is_over and not progress.question
    return Row(
        item.id, item.title, stage, agent, len(progress.setbacks) + (progress.runs > 0) - is_over,
        round(seconds, 3), progress.spent.get("usd", 0.0), int(progress.spent.get("tokens", 0)),
        progress.commit if stage in ("landed", "landing") and progress.commit else None, note,
        _warnings(progress), stage == "cancelled" or (stage == "landed" and not progress.obstacle),
        tested=_tested(progress), question=progress.question,
        place=place.number if place is not None and stage in ACTIVE else None,
    )  # fmt: skip


def _tested(progress: Progress) -> Literal["passed", "failed", "not run"] | None:
    if progress.tested is not None:
        return "passed" if progress.tested.commit else "failed"
    return None if progress.change is None or progress.commit else "not run"


def _history(progress: Progress, orders: Sequence[Order]) -> list[Event]:
    counted, void = counting(orders), ", which does not count, because it had missed an instruction"
    decided = [Event(it.time, _decided(it) + void * (it not in counted)) for it in orders]
    return sorted([*progress.history, *decided], key=lambda event: event.time)


def _decided(order: Order) -> str:
    return f"{'revised' if order.note else 'accepted'} by {order.by}"


def _warnings(progress: Progress) -> list[str]:
    change, tested, found = progress.change, progress.tested, [*progress.warnings]
    if change is not None:
        for letters, verb in (("D", "deletes"), ("MT", "changes"), ("A", "adds")):
            paths = [each[2:] for each in change.tests if each[0] in letters]
            found += [f"it {verb} the tests {', '.join(paths)}"] * bool(paths)
        found += [f"it touches further tests: {it[2:]}" for it in change.tests if it[0] == "…"]
        found += change.warnings
    if progress.checked is not None and progress.checked.old_tests == "failed":
        found.append("it fails the tests that the branch had before it")
    if progress.rewritten:
        found.append(f"its tests rewrite {', '.join(progress.rewritten)}, which may be out of date")
    if progress.report is not None and progress.report.denied:
        found.append(f"its agent was not allowed to run: {'; '.join(progress.report.denied)}")
    if any(it is not None and it.is_flaky for it in (tested, progress.checked)):
        found.append("its tests are flaky: they failed, and then passed in a fresh clone")
    if tested is not None and tested.failed_before is not None:
        before = (
            "failed before the change" if tested.failed_before else "passed without the change too"
        )
        found.append(f"its item_test {before}")
    return found


def read_bill(board: CrewBoard) -> Bill:
    """Return a crew's bill, which is the same at every host."""
    shares, landed = defaultdict[str, Share](Share), Counter[str]()
    for progress in board.all_progress().values():
        if progress.commit and progress.change is not None:
            landed[progress.change.agent] += 1
        for agent, share in progress.shares.items():
            shares[agent] = shares[agent].plus(share)
    for key, share in board.all(SHARES, Share).items():
        agent = key.partition("/")[0]
        shares[agent] = shares[agent].plus(share)
    header, spent = board.header(), board.client.budget(board.names.principal)["spent"]
    agents = [
        AgentBill(agent, it.attempts, landed[agent], round(it.usd, 9), it.failed, it.error or None)
        for agent, it in sorted(shares.items())
    ]
    if (rest := round(spent["usd"] - sum(it.usd for it in agents), 6)) > 0:
        agents.append(AgentBill(UNASSIGNED, 0, 0, rest, 0, None))
    return Bill(spent["usd"], spent["tokens"], header.budget if header else {}, agents)


def read_details(board: CrewBoard, id: str) -> tuple[Row, Details]:
    """Return all about one item. Its diff and its tree are from the same moment.

    Raises:
        CrewError: There is no such item.
    """
    if (item := board.item(id)) is None:
        raise CrewError(f"there is no item {id!r}: `mesh crew show` lists them")
    client, progress, orders = board.client, board.progress(id), board.orders(id)
    activity = _activities_or_stop(board, [id]).get(id) if progress.workflow else None
    others = [(board.item(each), board.progress(each)) for each in item.after]
    awaited = [it.id for it, own in others if it and not it.is_removed and own.stage != "landed"]
    change, tested = progress.change, progress.tested
    is_working = activity is not None and activity.job == "code"
    task = activity.task if activity is not None and is_working else progress.last_task
    certificate = _blob(client, progress.certificate)
    notes, is_waiting = [it for it in counting(orders) if it.note], progress.stage == "needs-person"
    old_tests = progress.checked.evidence if progress.checked else ""
    details = Details(
        item.text, item.after, [it.note for it in notes],
        change.summary if change else "", progress.tree or None,
        _text(client, change.snapshot.patch if change else None).partition("\n\n")[2],
        "\n\n".join(filter(None, [old_tests, _text(client, tested.output if tested else None)])),
        [Said(it.reviewer, it.is_approved, it.text) for it in progress.reviews],
        base64.b64encode(certificate).decode() if certificate else None,
        _transcript(client, task), _history(progress, orders), task or None,
        against_accepting(progress, orders) if is_waiting else "",
        not reason_not_to_accept(progress),
        [number for number, it in enumerate(notes) if progress.lacks(it)],
        [it for it in progress.earlier_commits if it != progress.commit],
    )  # fmt: skip
    return _answered(_row(item, progress, awaited, activity), progress, orders), details


def headed_instructions(row: Row, details: Details) -> list[tuple[str, str]]:
    """Return each instruction after a heading that says if no agent has carried it out."""
    is_over = row.stage == "landed" and not row.answer
    undone = ", which were not carried out" if is_over else ", not carried out yet"
    return [
        ("Further instructions" + undone * (number in details.not_carried_out), note)
        for number, note in enumerate(details.instructions)
    ]


def item_report(board: CrewBoard, id: str) -> dict[str, Any]:
    """Return an item as ``--json`` has it."""
    row, details = read_details(board, id)
    return dict(msgspec.to_builtins(row) | msgspec.to_builtins(details))


def crew_report(header: Header, rows: Sequence[Row], bill: Bill) -> dict[str, Any]:
    """Return a crew as ``--json`` has it."""
    told = {"backlog": header.backlog, "branch": header.branch, "items": rows, "bill": bill}
    return dict(msgspec.to_builtins(told))


def _blob(client: Client, blob: BlobRef | None) -> bytes:
    return b"" if blob is None else client.blobs.get(blob)


def _text(client: Client, blob: BlobRef | None) -> str:
    return _blob(client, blob).decode(errors="replace")


def _transcript(client: Client, task: str) -> list[str]:
    try:
        return transcript_of(client, task) if task else []
    except MeshError as error:
        return [f"(it cannot be read: {error})"]
