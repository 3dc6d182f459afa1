"""`mesh demo --ask`: gives the agents of docs/examples/researchers.py a question, and watches.

It tells what they log, kills a peer half-way, passes their questions on to a person,
and adds what they spent to their report.
"""

import os
import re
import tempfile
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, NamedTuple

from mesh.client import Client, Handle
from mesh.demo.chaos import HALF
from mesh.demo.face import AGENTS, DemoMesh
from mesh.local.errors import Refused, TaskFailed
from mesh.models import DEFAULT_MODEL, Model
from mesh.telemetry.reading import Following

PEERS = 5
BUDGET_TOKENS = 500_000
QUESTION_LIMIT = 1000
"""Characters."""
POLL_S = 0.25
IDLE_S = 5
"""How long a model server that the demo has started stays after it."""
REPORT = "answer.md"
AGENT_OF = {
    "plan": "planner",
    "search": "searchers",
    "write": "writers",
    "criticise": "critic",
    "review_accuracy": "reviewer of accuracy",
    "review_completeness": "reviewer of completeness",
    "review_relevance": "reviewer of relevance",
    "merge": "merger",
    "research": "editor",
}
"""By skill, in the order of the report."""

Tell = Callable[[str], None]
Person = Callable[[dict[str, Any]], str]


class Inquiry(NamedTuple):
    """What was asked for on the command line."""

    question: str
    folder: Path | None
    out: Path
    model: str
    url: str
    chaos: bool


def placed() -> dict[str, list[Path]]:
    """Every peer hosts all agents. A wheel has their file beside those of the audit."""
    file = AGENTS / "researchers.py"
    if not file.exists():
        file = Path(__file__).parents[2] / "docs" / "examples" / file.name
    return {f"peer-{number + 1}": [file] for number in range(PEERS)}


def prepare(inquiry: Inquiry) -> None:
    """Checks what can be checked without peers, gets the model, and names it to the agents.

    Raises:
        ValueError, NoModel: with what to try.
    """
    if not 0 < len(inquiry.question) <= QUESTION_LIMIT:
        raise ValueError(f"--ask takes a question of 1 to {QUESTION_LIMIT} characters")
    if inquiry.folder and not inquiry.folder.is_dir():
        raise ValueError(
            f"there is no folder {inquiry.folder}; if that is part of the question, put the "
            "question in quotes"
        )
    if inquiry.url and not inquiry.model:
        raise ValueError("--url needs --model: give the model's name at that endpoint")
    try:
        inquiry.out.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=inquiry.out).close()
    except OSError as error:
        raise ValueError(
            f"cannot write to {inquiry.out} ({error.strerror}): name another folder by --out"
        ) from None
    name = inquiry.model or DEFAULT_MODEL
    if not inquiry.url and os.path.exists(name):
        name = os.path.abspath(name)
    os.environ.update(RESEARCH_MODEL=name, RESEARCH_URL=inquiry.url)
    os.environ.setdefault("MESH_MODEL_IDLE", str(IDLE_S))
    Model(name, url=inquiry.url or None).endpoint()


def run(
    inquiry: Inquiry, mesh: DemoMesh, folder: Path, *, tell: Tell, person: Person
) -> dict[str, Any]:
    """Has the report written, and returns what `--json` prints.

    Args:
        inquiry: one that passed `prepare`.
        mesh: the peers of `placed`, up and converged.
        folder: their mesh folder.
        tell: hears what happens.
        person: answers a question.

    Raises:
        TaskFailed: there is no report.
    """
    begin = time.monotonic()
    fraction = 0.0
    killed: list[str] = []
    asked: dict[str, dict[str, Any]] = {}
    with Client(dir=folder) as client, closing(Following(folder, only_events=True)) as events:
        tell(f"searching {inquiry.folder or 'the documents that come with Python'}")
        handle = client.options(budget={"tokens": BUDGET_TOKENS}).submit(
            "research",
            question=inquiry.question,
            folder=str(inquiry.folder.resolve()) if inquiry.folder else "",
        )
        while not _has_ended(handle):
            fraction = max(fraction, _retell(events, tell))
            if fraction >= HALF and inquiry.chaos and not killed:
                killed.append(victim := client.task(handle.id)["custodian"])
                mesh.kill(victim)
                tell(f"killed {victim}, which leads the run, with SIGKILL, and deleted its disk")
            for question in client.questions():
                if question["id"] not in asked:
                    asked[question["id"]] = {**question["about"], "answer": person(question)}
                # While its leader changes; it stays listed, and is answered again.
                with suppress(Refused):
                    client.answer(question["id"], asked[question["id"]]["answer"])
        for _ in range(2):  # what is read is told one call later
            _retell(events, tell)
        result, task = handle.result(), client.task(handle.id)

    spent_by = {
        agent: task["spent_by"][skill]
        for skill, agent in AGENT_OF.items()
        if skill in task["spent_by"]
    }
    outcome = {
        "question": inquiry.question,
        "model": inquiry.model or DEFAULT_MODEL,
        "sources": result["sources"],
        "asked": list(asked.values()),
        "spent": task["spent"],
        "spent_by": spent_by,
        "peers_killed": killed,
        "seconds": round(time.monotonic() - begin, 3),
        "report": str(inquiry.out / REPORT),
    }
    text = f"{result['text']}\n\n{_bill(outcome)}\n"
    (inquiry.out / REPORT).write_text(text, encoding="utf-8")
    return {**outcome, "text": text}


def reason_of(error: TaskFailed) -> str:
    """Why the run failed, without the ids of tasks in a mesh that is gone."""
    return re.sub(r"task \S+ \w+ after \d+ attempts?: \w+: ", "", str(error))


def _has_ended(handle: Handle[Any]) -> bool:
    try:
        handle.outcome(timeout=POLL_S)
    except TimeoutError:
        return False
    return True


def _retell(events: Following, tell: Tell) -> float:
    """Tells what agents have logged since, and returns how far they said they are, or 0."""
    fraction = 0.0
    for entry in events.read():
        event = entry.event
        if event["event"] == "agent.log":
            tell(f"{entry.writer}  {event['text']}")
        elif event["event"] == "tasks.progressed":
            fraction = event["fraction"]
            tell(f"{fraction:6.0%}  {event['text']}")
    return fraction


def _bill(outcome: dict[str, Any]) -> str:
    rows = [("agent", "calls", "tokens", "seconds"), ("-" * 24, *["------:"] * 3)]
    for agent, spent in {**outcome["spent_by"], "all": outcome["spent"]}.items():
        amounts = (f"{spent.get(unit, 0):,.0f}" for unit in ("calls", "tokens", "seconds"))
        rows.append((agent, *amounts))
    table = "\n".join("| {:24} | {:>7} | {:>7} | {:>7} |".format(*row) for row in rows)
    note = (
        f"Written with {outcome['model']} in {outcome['seconds']:.0f} s. "
        "A model can garble what it cites: check the sources."
    )
    for peer in outcome["peers_killed"]:
        note += (
            f"\n{peer} was killed half-way; a request that was lost with it counts as the most "
            "that it could have cost."
        )
    return f"## What each agent spent\n\n{table}\n\n{note}"
