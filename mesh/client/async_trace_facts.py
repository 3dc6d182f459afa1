"""Asks the mesh for what a trace shows beside its tree, for `mesh trace` and the web UI alike.

The keys that this adds to the nodes are a public interface (`mesh trace --json`).
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from mesh.definitions.limits import VOTER_PRINCIPAL, WRITTEN_LIMIT
from mesh.local.errors import Refused
from mesh.local.requests import trace_facts
from mesh.local.requests.chain_trace import ChainTrace, Row, parents_of
from mesh.local.requests.chains import WAIT
from mesh.local.values.sensitive import MASK
from mesh.local.wording.panels import answer_in, panel_calls

Ask = Callable[[str, Any], Awaitable[Any]]
CALLS_LIMIT = 100
"""How many of a run's tasks are looked at for bids and votes."""
SHOWN_LIMIT = 10
"""How many calls with bids, and how many votes, are shown of one run."""
OPEN = ("accepted", "running", "waiting")


async def read_votes(ask: Ask, task: Row, places: list[str]) -> list[Row]:
    """Returns the votes that a task has recorded at some of its `trace_facts.places_of_votes`."""
    votes = []
    for place in places:
        where = {"task": task["task"], "place": place}
        (step,) = (await ask("steps", where))["steps"]
        if (decided := trace_facts.decided_in(step)) is not None:
            votes.append(where | trace_facts.vote_of(decided))
        elif step["error"] or trace_facts.is_masked(step["value"]):
            status = "failed" if step["error"] else "masked"
            votes.append(where | {"status": status, "error": step["error"]})
    return votes


async def read_answers(ask: Ask, task: Row) -> list[Row]:
    """Returns what each agent has said to a workflow's `consult_all`, as far as it may be read."""
    answers = []
    for step in panel_calls(task):
        with suppress(Refused):
            answers.append(answer_in(step, await ask("why", {"task": step["task"]})))
    return [each for each in answers if each is not None]


class AsyncTraceFacts:
    """Reads the facts of one trace, as it is now. Takes the ``ask`` of a client."""

    def __init__(self, ask: Ask, trace: ChainTrace) -> None:
        self._ask = ask
        self._trace = trace
        self._parents = parents_of(trace)
        self._readers: dict[int, dict[str, str]] = {}
        """The first task of each reaction, by the index of the entry that has caused it."""
        self._tasks: dict[str, Row | Refused] = {}
        for node, parent in zip(trace, self._parents, strict=True):
            if node["kind"] == "run":
                self._readers.setdefault(parent, {}).setdefault(node["name"], node["task"])

    async def bill(self, whole: str = "") -> Row:
        """Returns the ``state`` of the chain, and what all of it has ``spent``.

        Only a chain that ``is_posted`` has an account. That of any other is the sum of its runs.
        If there are ``absent_electors``, it may lack what their voters have spent.

        Args:
            whole: The chain's id, if all of it was traced. Then the written keys that are in no
                node are listed as ``untraced``.
        """
        trace, report = self._trace, {}
        bill: Row = {"chain": whole or trace.chain, "is_posted": False, "untraced": []}
        if bill["chain"]:
            with suppress(Refused):
                report = await self._ask(WAIT, {"chain": bill["chain"], "wait_ms": 0})
        if absent := report.get("absent_electors"):
            bill["absent_electors"] = absent
        if report and (report["written"] or report["tasks"]):
            traced = {node["name"] for node in trace if node["kind"] == "entry"}
            return bill | {
                "is_posted": True,
                "state": "being cancelled" if report["is_cancelling"] else report["state"],
                "spent": report["spent"],
                "untraced": [key for key in report["written"] if whole and key not in traced],
            }
        is_open = any(it["kind"] == "pending" or it.get("state") in OPEN for it in trace)
        ended = "cancelled" if report.get("state") == "cancelled" else None
        return bill | {"state": "running" if is_open else ended, "spent": dict(trace.spent)}

    async def node(self, at: int) -> Row:
        """Returns a node with its facts. ``omitted`` says in words which of them are missing."""
        node: Row = self._trace[at] | {"omitted": []}
        try:
            if node["kind"] == "entry":
                node["content"] = await self._content(at)
            elif node["kind"] == "run":
                await self._add_run(node, self._parents[at])
        except Refused as refused:
            node["omitted"].append(f"not all of it could be read: {refused.message}")
        return node

    async def _why(self, task: str) -> Row:
        if task not in self._tasks:
            try:
                self._tasks[task] = await self._ask("why", {"task": task})
            except Refused as refused:
                self._tasks[task] = refused
        if isinstance(told := self._tasks[task], Refused):
            raise told
        return told

    async def _readers_of(self, at: int) -> list[Row]:
        told = [await self._why(task) for task in self._readers.get(at, {}).values()]
        return [each for each in told if each.get("cause")]

    async def _seen(self, at: int) -> Row | None:
        """What a run was given of an entry. If a traced reaction masks it, so does this."""
        seen = [
            {"source": "seen", "by": task["cause"]["name"], **given}
            for task in await self._readers_of(at)
            if (given := trace_facts.given_to(task)) is not None
        ]
        masked = [each for each in seen if trace_facts.is_masked(each["value"])]
        if any(each["value"] != masked[0]["value"] for each in masked):
            return masked[0] | {"value": MASK}
        return next(iter(masked or seen), None)

    async def _content(self, at: int) -> Row:
        if (seen := await self._seen(at)) is not None:
            return seen
        writer, readers = None, await self._readers_of(at)
        if self._parents[at] >= 0:
            task = await self._why(self._trace[self._parents[at]]["task"])
            writer = task["cause"]["run"] if task.get("cause") else None
        elif readers:
            writer = readers[0]["cause"]["after"] or ""
        told = await self._ask("board.chain", {"key": self._trace[at]["name"], "with_write": True})
        content = trace_facts.on_the_board(told, self._trace.chain, writer)
        # A run may write a key twice, and a reaction without a recorded value may have had either.
        is_in_doubt = content["source"] == "written" and readers and writer
        return content | {"source": "last"} if is_in_doubt else content

    async def _add_run(self, node: Row, parent: int) -> None:
        task = await self._why(node["task"])
        node |= trace_facts.placement_of(task) | {"calls": [], "votes": []}
        node["waits_for"], node["has_budget"] = task["waits_for"], task["budget"] is not None
        node["may_pass_on"] = bool(task["children"] or task["cached"] or task["stands_for"])
        if task.get("cause") and (given := trace_facts.given_to(task)) is not None:
            seen = await self._seen(parent) if task["cause"]["kind"] == "entry" else None
            if seen is None or not (
                trace_facts.is_masked(seen["value"]) or seen["value"] == given["value"]
            ):
                node["given"] = given["value"]
        if len(task.get("written", ())) >= WRITTEN_LIMIT:
            node["omitted"].append(f"only its first {WRITTEN_LIMIT} keys and topics are traced")
        tasks = [task]
        if task["children"]:
            wanted = {"limit": CALLS_LIMIT, "everywhere": True, "only": {"run": task["task"]}}
            told = await self._ask("tasks", wanted)
            tasks += [each for each in told["tasks"] if each["task"] != task["task"]]
            if told["left"] or told["silent"] or told["unavailable"]:
                text = f"only {len(tasks):,} of its tasks were searched for bids and votes"
                node["omitted"].append(text)
        await self._add_calls(node, tasks[1:])
        await self._add_votes(node, tasks)

    async def _add_calls(self, node: Row, tasks: list[Row]) -> None:
        placed = [each["task"] for each in tasks if trace_facts.placement_of(each)["auction"]]
        for task in placed[:SHOWN_LIMIT]:
            told = await self._why(task)  # A list has no scores.
            call = {"name": told["skill"].rpartition("@")[0], "task": task, "state": told["state"]}
            node["calls"].append(call | trace_facts.placement_of(told))
        if (left := len(placed) - SHOWN_LIMIT) > 0:
            node["omitted"].append(f"{left} more of its calls had bids")

    async def _add_votes(self, node: Row, tasks: list[Row]) -> None:
        left = SHOWN_LIMIT
        for task in tasks:
            places = trace_facts.places_of_votes(task)
            node["votes"] += await read_votes(self._ask, task, places[: max(0, left)])
            left -= len(places)
        for vote in node["votes"]:
            await self._add_errors(vote)
        if left < 0:
            node["omitted"].append(f"{-left} more of its votes are not shown")
        if any(task["steps"] > trace_facts.JOURNAL_STEPS for task in tasks):
            text = f"only a task's latest {trace_facts.JOURNAL_STEPS} steps are searched for votes"
            node["omitted"].append(text)

    async def _add_errors(self, vote: Row) -> None:
        """Gives each voter that has failed its task's ``error``, which no decision holds."""
        silent = {it["peer"]: it for it in vote.get("voters", ()) if it["stance"] == "no answer"}
        if not silent:
            return
        only = {"principal": VOTER_PRINCIPAL, "text": vote["ballot"]}
        wanted = {"states": ["failed", "dead"], "limit": CALLS_LIMIT, "everywhere": True}
        for task in (await self._ask("tasks", wanted | {"only": only}))["tasks"]:
            is_its_voter = (task["key"] or "").startswith(f"{VOTER_PRINCIPAL}/{vote['ballot']}/")
            if is_its_voter and task["accepted_by"] in silent:
                silent[task["accepted_by"]]["error"] = task["error"]
