"""Answers the requests that score results, and that read the agents' track records.

The client's peer first asks the task's leader whom a score would be about, and how often its source
has scored before. For a handler it also looks up the reviewing attempt, and refuses the same agent.
It then sends the score with that count, so a late copy cannot undo a correction.

A task's own result counts for its agent, if that has bid or has a rival.

If no bid has placed the task, its leader names the task whose result it has passed on, and the peer
follows that. A cached result carries the id of the task that has computed it. The score is stored
with each task on the way, and a bad one has all members drop that task's cached result, which a
restart then does not bring back. If that leads to no bid, the peer searches the task's calls, its
ancestors and the earlier hops of its chain for one, and names it in the refusal.

A handler's writes name its task and attempt in front of their cause, which is how `entry=` finds
them.
"""

from collections.abc import Callable
from functools import partial
from typing import Annotated, Any

import msgspec
from msgspec.structs import replace

from mesh.core.peer import PeerCore
from mesh.definitions.limits import UNITS
from mesh.definitions.panel_labels import TOO_FEW_AGENTS
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.pending import PendingRequests
from mesh.runtime.local_server.refusals import unknown_task
from mesh.runtime.local_server.run_requests import ask_about_run
from mesh.runtime.local_server.views.agent_rows import agent_rows
from mesh.runtime.local_server.waits import TrioWaits, Waits
from protocols.errors import Refused
from protocols.machine import SECOND_NS, Now
from protocols.scores import MILLION
from protocols.signals import LabelsField
from protocols.tasks.events import RunAnswered
from protocols.tasks.messages import TOLD_CALLS_LIMIT, FeedbackTold, FeedbackWanted, TaskId
from protocols.tasks.placement.agent_records import RecordView
from protocols.tasks.placement.offers import NAMELESS
from protocols.wire import CountField, NameField, fitted

FIRST_REQUEST = 1 << 43
"""No other service numbers its requests about runs from here on."""
TRIES = 8
"""How often a score is sent while others of the same source overtake it."""
LOOKUPS_LIMIT = TOLD_CALLS_LIMIT
"""How many tasks are asked whether the result is theirs, and how many whether a bid placed them."""
GONE = ("UnknownTask", "NoResult")
VOTED = (
    "it has held a vote, whose voters do not bid and have no records. To choose among agents by "
    "their scores, call the skill instead"
)
START_S, START_LOOK_S = 30, 0.1
"""For how long a panel waits for agents that may be starting, and how often it looks for them."""
PAGE = 64
"""How many shares of records are read before the peer's other work has a turn."""


class _Feedback(msgspec.Struct, forbid_unknown_fields=True):
    """The arguments of ``feedback``. `reviewer` is the task and attempt of a scoring handler."""

    task: TaskId
    score: Annotated[float, msgspec.Meta(ge=0, le=1)]
    attempt: CountField = 0
    principal: NameField = ""
    by: NameField = ""
    reviewer: tuple[TaskId, CountField] | None = None


class _Scores(msgspec.Struct, forbid_unknown_fields=True):
    """The arguments of ``scores``."""

    authors: list[str]


class _Panel(msgspec.Struct, forbid_unknown_fields=True):
    """The arguments of ``panel``."""

    skill: NameField
    version: NameField = ""
    requires: LabelsField = ()
    one_per: NameField = ""


class _Records(msgspec.Struct, forbid_unknown_fields=True):
    """The arguments of ``records`` and ``agents``."""

    skill: NameField = ""


class MarketService:
    """Answers the requests about agents and their scores for one peer's clients and handlers."""

    hears = (RunAnswered,)

    def __init__(
        self,
        core: PeerCore,
        driver: CommandSink,
        now: Callable[[], Now],
        waits: Waits | None = None,
        is_loading: Callable[[], bool] = bool,
    ) -> None:
        self._is_loading = is_loading
        self._core = core
        self._now = now
        self._requests = PendingRequests[RunAnswered](driver, waits, FIRST_REQUEST)
        self._waits = waits or TrioWaits()

    def notify(self, event: msgspec.Struct) -> None:
        """Pass an answer from the core to the pending request that waits for it."""
        if isinstance(event, RunAnswered):
            self._requests.answer(event.request, event)

    def verbs(self) -> dict[str, Callable[[Any, str], Any]]:
        """Return the handlers by verb. Each takes the arguments and the user who asks."""
        return {
            "feedback": self._feedback, "records": self._records, "agents": self._agents,
            "scores": self._scores, "panel": self._panel,
        }  # fmt: skip

    async def _feedback(self, arguments: Any, user: str) -> dict[str, Any]:
        asked = checked(arguments, _Feedback)
        by, principal, reviewer = asked.by or user or "somebody", asked.principal, None
        if asked.reviewer is not None:
            reviewer = await self._ask(FeedbackWanted(0, *asked.reviewer, is_dry_run=True))
            by = f"agent {reviewer.agent}" if reviewer.agent else f"skill {reviewer.skill}"
            principal = asked.principal or reviewer.principal
        value = round(asked.score * MILLION)
        wanted = FeedbackWanted(
            0, asked.task, asked.attempt, fitted(by), principal, value, is_dry_run=True
        )
        path, trouble = await self._trace(wanted, reviewer)
        stored = [(each.task, await self._store(each, told)) for each, told in reversed(path)]
        task, told = stored[0] if stored[0][1].record else stored[-1]
        if trouble:
            text = f"the score is stored with task {task}, but counts for no agent: {trouble}"
            raise Refused("Unattributed", text)
        return {
            "task": task,
            "skill": told.skill,
            "agent": told.record or None,
            "category": told.category or None,
            "score": asked.score,
            "previous": None if told.previous is None else told.previous / MILLION,
        }

    async def _trace(
        self, wanted: FeedbackWanted, reviewer: FeedbackTold | None
    ) -> tuple[list[tuple[FeedbackWanted, FeedbackTold]], str]:
        """Follow a result through the tasks that have passed it on, to one that a bid has placed.

        Returns:
            Those tasks, and why the score does not reach the agents behind them, if there are any.
        """
        path: list[tuple[FeedbackWanted, FeedbackTold]] = []
        named = wanted.task
        for _ in range(LOOKUPS_LIMIT):
            try:
                told = await self._ask(wanted)
            except Refused as error:
                if not path or error.kind not in GONE:
                    raise
                return path, f"its result is that of task {wanted.task}, which is no longer kept"
            if told.stands_for:
                wanted = replace(wanted, task=told.stands_for)
                continue
            if reviewer and not _may_see(reviewer, told):
                raise unknown_task(named)  # Its caller has no right to see that task.
            if reviewer and _is_same_agent(reviewer, told):
                advice = "let a caller or another agent do that"
                raise Refused("OwnWork", f"the {wanted.by} cannot score its own work: {advice}")
            path.append((wanted, told))
            if told.record or not told.source:
                return path, "" if told.record else await self._bidder_below(told)
            wanted = replace(wanted, task=told.source, attempt=0)
        text = f"more than {LOOKUPS_LIMIT} tasks have passed this result on: score a later one"
        raise Refused("TooLarge", text)

    async def _bidder_below(self, above: FeedbackTold) -> str:
        """Say which related task a bid has placed, or that it has voted. Otherwise return ""."""
        waiting, advice = list(above.calls), "Score the task that was right or wrong"
        for _ in range(LOOKUPS_LIMIT):
            if not waiting:
                return VOTED if above.has_voted else ""
            try:
                told = await self._ask(FeedbackWanted(0, task := waiting.pop(0), is_dry_run=True))
            except Refused as error:
                if error.kind not in GONE:
                    raise
                continue
            if told.record:
                return (
                    f"no bid has placed it, and the mesh cannot tell whose work is scored. "
                    f"{advice}, such as task {task} of {told.skill}"
                )
            waiting += dict.fromkeys(filter(None, (told.stands_for, told.source, *told.calls)))
        return f"no bid has placed it, and it has too many related tasks to search. {advice}"

    async def _store(self, wanted: FeedbackWanted, told: FeedbackTold) -> FeedbackTold:
        """Store a score after a dry run, and return the last one's answer."""
        for _ in range(TRIES):
            try:
                await self._ask(
                    replace(wanted, attempt=told.attempt, changes=told.changes, is_dry_run=False)
                )
            except Refused as error:
                if error.kind != "Conflict":
                    raise
                told = await self._ask(replace(wanted, attempt=told.attempt))
            else:
                return told
        raise Refused("Busy", "the same source keeps changing this score: try again")

    async def _ask(self, wanted: FeedbackWanted) -> FeedbackTold:
        if (told := (await ask_about_run(self._requests, wanted)).feedback) is None:
            raise Refused("Malformed", "the reply from the task's leader says nothing of feedback")
        return told

    async def _agents(self, arguments: Any, user: str) -> list[dict[str, Any]]:
        records, gossip = await self._records(arguments, user), self._core.gossip
        members = filter(None, (gossip.myself(), *gossip.members()))
        failures = partial(self._core.tasks.quote_failures, now=self._now())
        return agent_rows(members, records, checked(arguments, _Records).skill, failures)

    async def _panel(self, arguments: Any, user: str) -> dict[str, str]:
        """Return the agents that have a skill, each with its label of the kind `one_per`, or ""."""
        asked = checked(arguments, _Panel)
        await self._await_start(asked)
        agents = self._core.tasks.panel(asked.skill, asked.version, asked.requires, self._now())
        found = dict.fromkeys(agents, "")
        lack = f"only the agent {next(iter(found))} has" if found else "no agent has"
        if kind := asked.one_per and f"{asked.one_per}:":
            own = {name: [it for it in agents[name] if it.startswith(kind)] for name in agents}
            found = {name: labels[0] for name, labels in own.items() if labels}
        if len(set(found.values()) if kind else found) >= 2:
            return found
        labelled = f" and the label {' and '.join(asked.requires)}" * bool(asked.requires)
        text = (
            f"{lack} the skill {asked.skill}{labelled}: start another, or call it with ctx.consult"
        )
        if len(agents) >= 2:
            text = (
                f"the agents of {asked.skill} do not have two different labels that begin with "
                f"{kind!r}: declare one for each, as in Agent(name, labels=['{kind}NAME'])"
            )
        raise Refused(TOO_FEW_AGENTS, f"ctx.consult_all needs at least two agents, but {text}")

    async def _await_start(self, asked: _Panel) -> None:
        """Wait for agents that may be starting, whose absence would make a panel smaller unnoticed.

        A peer that has restarted has forgotten the other peers' agents, but their records remain.
        """
        tasks, until = self._core.tasks, self._now().monotonic_ns + START_S * SECOND_NS
        while self._is_loading() and self._now().monotonic_ns < until:
            await self._waits.sleep(START_LOOK_S)
        if not tasks.has_just_restarted(self._now()):
            return
        views = await self._views(asked.skill)
        known = {it.agent for it in views if asked.version in ("", it.version)}
        while tasks.has_just_restarted(now := self._now()):
            agents = tasks.panel(asked.skill, asked.version, (), now)
            if len(agents) >= 2 and all(it in agents or it.startswith(NAMELESS) for it in known):
                return
            await self._waits.sleep(START_LOOK_S)

    async def _scores(self, arguments: Any, user: str) -> dict[str, tuple[float, float]]:
        """Add up the scores of each author, which is a skill or else an agent."""
        authors = set(checked(arguments, _Scores).authors)
        of_skills: dict[str, tuple[float, float]] = {}
        of_agents: dict[str, tuple[float, float]] = {}
        for view in await self._views(""):
            for name, sums in (view.skill, of_skills), (view.agent, of_agents):
                if name in authors and view.totals.scores:
                    score_sum, scores = sums.get(name, (0, 0))
                    sums[name] = score_sum + view.totals.score_sum, scores + view.totals.scores
        return of_agents | of_skills

    async def _records(self, arguments: Any, user: str) -> list[dict[str, Any]]:
        return list(map(_row, await self._views(checked(arguments, _Records).skill)))

    async def _views(self, skill: str) -> list[RecordView]:
        after = ""
        found: dict[tuple[str, ...], RecordView] = {}
        while True:
            views, after = self._core.tasks.records(skill, after, PAGE, self._now())
            found |= {view[:4]: view for view in views}
            if not after:
                return [found[key] for key in sorted(found)]
            await self._waits.sleep(0)


def _may_see(reviewer: FeedbackTold, scored: FeedbackTold) -> bool:
    """Return whether a handler may score a task. If it works for a token, it has no more rights."""
    if not (reviewer.is_of_token or reviewer.owner):
        return True
    return (reviewer.owner or reviewer.principal) in (scored.principal, scored.owner)


def _is_same_agent(reviewer: FeedbackTold, scored: FeedbackTold) -> bool:
    """Return whether two attempts have one agent. Without names, the same skill counts as that."""
    if reviewer.agent and scored.agent:
        return reviewer.agent == scored.agent
    return reviewer.skill == scored.skill


def _row(view: RecordView) -> dict[str, Any]:
    totals, reading = view.totals, view.reading
    return {
        "skill": view.skill,
        "version": view.version,
        "agent": view.agent,
        "category": view.category or None,
        "wins": round(totals.wins),
        "successes": round(totals.successes),
        "failures": round(totals.failures),
        "refusals": round(totals.refusals),
        "scores": round(totals.scores),
        "feedback": round(totals.score_sum / totals.scores, 6) if totals.scores else None,
        "quoted_usd": totals.quoted_usd / UNITS["usd"],
        "spent_usd": totals.spent_usd / UNITS["usd"],
        "seconds": round(reading.duration_us) / MILLION or None,
        "correction": round(reading.correction, 6),
        "cost_ratio": round(reading.usd_ratio, 6),
    }
