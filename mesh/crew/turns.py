"""One turn of an item's workflow: take in what its last calls came to, and plan the next ones.

A turn is a step of the workflow, so it may run more than once, and on any host. All its effects can
be repeated. `stages` has the rules, and makes every change to the progress. This module has the I/O
around them, and is the only one that writes the progress to the blackboard.
"""

import base64
import contextlib
import threading
import time
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from mesh import Context, MeshError, Refused
from mesh.crew import stages
from mesh.crew.board import PROGRESS, REVIEWS
from mesh.crew.branches import Unlandable
from mesh.crew.commits import Draft, summary_in
from mesh.crew.errors import CrewError, is_passing
from mesh.crew.host import Host
from mesh.crew.landing import certificates
from mesh.crew.landing.checks import Checks
from mesh.crew.landing.inspection import inspect
from mesh.crew.records import (
    Obstacle,
    Progress,
    Question,
    Review,
    Share,
    Verdict,
    clipped,
)
from mesh.crew.reports import item_report
from mesh.crew.stages import NOTE_BYTES, Action, Decision, Facts
from mesh.crew.working.attempts import Assignment
from mesh.crew.working.intake import read_result, take_work
from mesh.crew.working.prompts import work_prompt
from mesh.crew.working.starts import start_of
from mesh.external_programs.changes import listed
from mesh.external_programs.git import GitFailed, NoPatch, UnknownBase

LOST_PAUSES = 40
"""After this many pauses, a change that no peer has counts as lost."""
QUEUED_S = 60.0
"""How often a queued item takes a turn, in case its request or the verdict has been lost."""
_VERDICTS = ("queue", "gate")
"""The calls that come to a verdict. Workflows of release 0.6 have recorded the second."""


class Call(msgspec.Struct, frozen=True):
    """A call of one of the crew's skills, a vote, or the wait for the queue's verdict."""

    job: str
    inputs: dict[str, Any]
    priority: int = 0
    close_s: float | None = None


class Outcome(msgspec.Struct, frozen=True):
    """What a call has come to. Its value may come from a machine that is not trusted."""

    task: str = ""
    value: Any = None
    receipt: Any = None
    kind: str = ""
    error: str = ""


class Turn(msgspec.Struct, frozen=True):
    """An item's progress with its next calls, to which the workflow adds their outcomes."""

    progress: Progress
    action: Action | None = None
    calls: list[Call] = []
    outcomes: list[Outcome] = []
    pause_s: float = 0.0


class Turns:
    """Takes the turns of one crew's items on this host."""

    def __init__(self, host: Host, checks: Checks) -> None:
        self._host, self._checks = host, checks
        self._repository, self._branch, self._board = host.repository, host.branch, host.board
        self._publishing = threading.Lock()

    def advance(self, ctx: Context, turn: Turn) -> Turn:
        """Return the next turn. During an outage, that is the same one after a pause."""
        progress = _copy(turn.progress)
        stages.begin_turn(progress, ctx.task, time.time(), self._host.began)
        turn = msgspec.structs.replace(turn, progress=_copy(progress))
        try:
            recorded = self._board.recorded(progress.id)
            if recorded.runs > progress.runs:
                return Turn(progress, "rest")  # Another workflow has taken the item over.
            if recorded.version >= progress.version:  # This step has run on a faster clock.
                stages.begin_turn(progress, ctx.task, recorded.turned + 0.001, recorded.turned)
            self._take_in(ctx, progress, turn)
            turn = Turn(_copy(progress))
            planned = self._plan(ctx, progress)
            self._board.put(PROGRESS, [progress])
        except (MeshError, TimeoutError) as error:
            if not is_passing(error):
                raise
            stages.waits(turn.progress, str(error))
            with contextlib.suppress(MeshError, TimeoutError):
                self._board.put(PROGRESS, [turn.progress])
            return msgspec.structs.replace(turn, pause_s=stages.pause_s(turn.progress))
        return planned

    # What the calls have come to.

    def _take_in(self, ctx: Context, progress: Progress, turn: Turn) -> None:
        if not turn.outcomes or turn.outcomes[0].kind == "Unanswered":
            return
        assert turn.action is not None, "it has calls"
        call, outcome = turn.calls[0], turn.outcomes[0]
        blamed = progress.change.task if progress.change else ""
        failure = next((each for each in turn.outcomes if each.kind), None)
        if call.job not in _VERDICTS:
            tasks = [each.task for each in turn.outcomes if each.task]
            spent = self._board.client.task(ctx.task)["spent"]
            stages.charged(progress, spent, [it for task in tasks for it in self._shares(task)])
        is_blamed = False
        if turn.action == "work":
            stages.attempted(progress, blamed := outcome.task)
        if call.job.startswith("review."):
            reviews = [msgspec.convert(it.value, Review) for it in turn.outcomes if not it.kind]
            is_blamed = stages.reviewed(progress, reviews, is_whole=failure is None)
        elif failure is None:
            is_blamed = self._take_result(progress, turn.action, call, outcome)
        if is_blamed:
            self._score(blamed, 0)
        elif failure is not None:
            stages.call_failed(progress, turn.action, failure.kind, failure.error)

    def _shares(self, task: str) -> list[tuple[str, Share]]:
        """Return what the mesh has seen of each agent at a task."""
        shares = []
        with _unless_refused_for_good():  # The task may have expired.
            told = self._board.client.why(task)
            # A host refuses an attempt for which it has no slot, and then runs nothing.
            begun = [each for each in told["history"] if each["status"] != "refused"]
            shares += [(each["agent"], _share_of(each)) for each in begun]
            shares += [(it["agent"], Share(usd=it["usd"])) for it in told.get("by_agent", ())]
        return [(clipped(agent, 80), share) for agent, share in shares if agent]

    def _take_result(
        self, progress: Progress, action: Action, call: Call, outcome: Outcome
    ) -> bool:
        """Return whether the result counts against its agent."""
        if call.job in _VERDICTS:
            return stages.judged(progress, action, msgspec.convert(outcome.value, Verdict))
        if call.job == "vote":
            question = msgspec.convert(call.inputs["question"], Question)
            return self._take_vote(progress, question, outcome.value)
        assignment = msgspec.convert(call.inputs["assignment"], Assignment)
        return self._take_work(progress, assignment, outcome)

    def _take_work(self, progress: Progress, assignment: Assignment, outcome: Outcome) -> bool:
        try:
            returned, machine = read_result(outcome.value, outcome.receipt)
            is_empty = not returned.base or (
                returned.report and returned.report.ending == "stopped"
            )
            if is_empty and not self._host.read_facts(progress.id).outdates(assignment.revision):
                raise NoPatch("its agent has taken the item for outdated")
            if not returned.base:
                return False
            work = take_work(self._host, assignment, returned, machine, outcome.task)
        except (NoPatch, UnknownBase) as error:
            agent = self._board.client.why(outcome.task)["history"][-1]["agent"]
            stages.set_back(progress, agent, f"its change was refused: {error}", progress.evidence)
            return True
        return stages.worked(progress, work)

    def _take_vote(self, progress: Progress, question: Question, value: Any) -> bool:
        certificate = value if isinstance(value, bytes) else base64.b64decode(value)
        proved = self._host.verify(certificate)
        said = self._board.all(f"{REVIEWS}/{progress.id}", Review)
        names = {peer["id"]: peer["name"] for peer in self._board.client.peers()}
        reviews = []
        for vote in proved.get("votes", ()):
            if vote["answer"] in (certificates.APPROVE, certificates.REJECT):
                name = names.get(vote["id"], vote["peer"])
                text = said[name].text if name in said and said[name].tree == question.tree else ""
                reviews.append(
                    Review(name, question.tree, vote["answer"] == certificates.APPROVE, text)
                )
        doubt = certificates.objection(proved, self._host.names, question)
        if doubt and proved["valid"] and proved["status"] != "certified":
            doubt = f"{len(reviews)} of {proved['voters']} electors have answered, and {doubt}"
        return stages.voted(
            progress, reviews, self._board.put_blob(progress.id, certificate), doubt
        )

    def _score(self, task: str, score: float) -> None:
        """Tell the market how an agent's change has fared. An expired task has no score."""
        with _unless_refused_for_good():
            if task:
                self._board.client.feedback(task, score=score)

    # The next calls.

    def _plan(self, ctx: Context, progress: Progress) -> Turn:
        host, had_landed = self._host, bool(progress.commit)
        self._branch.refresh()
        facts = host.read_facts(progress.id, host.agents())
        decision = stages.decide(progress, facts, host.rules)
        if facts.commit and not had_landed:
            stages.landed(progress)
            self._score(progress.change.task if progress.change else "", 1)
        try:
            while decision.action == "check":
                self._check(progress)
                decision = stages.decide(progress, facts, host.rules)
            calls = self._calls(ctx, progress, facts, decision)
        except (CrewError, GitFailed) as error:
            kind: Obstacle = "landing" if isinstance(error, Unlandable) else "other"
            stages.obstruct(progress, str(error), kind)
            decision, calls = stages.decide(progress, facts, host.rules), []
        stages.show(progress, decision, time.time())
        return Turn(progress, decision.action, calls, pause_s=stages.pause_s(progress))

    def _calls(
        self, ctx: Context, progress: Progress, facts: Facts, decision: Decision
    ) -> list[Call]:
        match decision.action:
            case "work":
                inputs = {
                    "assignment": self._assignment(progress, facts),
                    "avoided": list(decision.avoided),
                    "only": decision.machine,
                }
                # Finishing what has begun comes before beginning more.
                return [Call("code", _plain(inputs), int(bool(progress.change or progress.idle)))]
            case "old-tests" | "test" | "land":
                ticket = stages.enqueued(progress, decision.action)
                return [Call("queue", {"ticket": ticket}, close_s=QUEUED_S)]
            case "review":
                return self._reviews(progress)
            case "publish":
                self._publish(ctx, progress)
        return []

    def _rebuilt(self, progress: Progress) -> tuple[str, str] | None:
        """Return the base and the tree of an item's change, or None if it has none left."""
        if progress.change is None:
            return None
        try:
            self._host.obtain(progress.change.snapshot.bases)
            return self._repository.tree_of(progress.change.snapshot, self._board.client.blobs.get)
        except (NoPatch, UnknownBase, Refused) as error:
            if is_passing(error) and progress.pauses < LOST_PAUSES:
                raise
            stages.lost(progress, str(error))
            return None

    def _check(self, progress: Progress) -> None:
        if rebuilt := self._rebuilt(progress):
            stages.checked(progress, inspect(self._repository, self._host.settings, *rebuilt))

    def _assignment(self, progress: Progress, facts: Facts) -> Assignment:
        settings, repository, item = self._host.settings, self._repository, facts.item
        rebuilt = self._rebuilt(progress)
        earlier = progress.change.snapshot if progress.change else None
        start, merged = start_of(self._host, item, earlier, rebuilt[1] if rebuilt else "")
        stages.assigned(progress, has_markers=bool(merged.conflicts))
        conflicts = merged.report or listed(merged.conflicts)
        landed = [self._branch.landings.of(each) for each in item.after]
        messages = [repository.message(next(iter(each.values()))) for each in landed if each]
        prompt = work_prompt(
            facts.task,
            facts.instructions,
            instructions=settings.prompt,
            tests=settings.tests,
            predecessors=[(text.partition("\n")[0], summary_in(text)) for text in messages],
            is_continued=earlier is not None,
            evidence=progress.evidence,
            conflicts=conflicts,
        )
        trailers = [repository.sign_off()] if settings.sign_off else []
        draft = Draft(settings.backlog, item.id, item.title, item.text_digest, trailers)
        branch = self._branch.of(item.id)
        return Assignment(item.id, progress.revision, branch, prompt, start, draft, progress.scales)

    def _reviews(self, progress: Progress) -> list[Call]:
        settings, change = self._host.settings, progress.change
        assert change is not None, "an item without a change is accepted"
        base = self._repository.joined(change.snapshot.bases)
        old_tests = progress.checked.evidence if progress.checked else ""
        asked = progress.id, progress.revision, base, change.tree, change.snapshot, old_tests
        inputs = _plain({"question": Question(*asked)})
        if not settings.vote:
            names = stages.reviewers_for(progress, settings.reviewers, settings.judges)
            return [Call(f"review.{name}", inputs) for name in names]
        waited_s = time.time() - max(progress.changed, self._host.began)
        is_overdue = progress.wait == "voters" and waited_s > settings.timeout
        if stages.awaits_voters(progress, *self._host.voters(), is_overdue=is_overdue):
            return []
        return [Call("vote", inputs, close_s=settings.timeout)]

    def _publish(self, ctx: Context, progress: Progress) -> None:
        id, line = progress.id, self._host.settings.publish
        shown = _copy(progress)
        stages.show(shown, Decision("publish", "landing"), time.time())
        self._board.put(PROGRESS, [shown])
        report, check = item_report(self._board, id), self._host.check_for(ctx)
        stages.begin_turn(progress, ctx.task, time.time(), self._host.began)
        with self._publishing:
            ran = self._checks.tell(line, id, self._branch.of(id), report, check)
        said = clipped(ran.output.strip(), NOTE_BYTES // 2, keeps_end=True)
        stages.published(progress, ran.failure and f"{ran.failure}: {said}")


@contextlib.contextmanager
def _unless_refused_for_good() -> Iterator[None]:
    try:
        yield
    except Refused as refused:
        if is_passing(refused):
            raise


def _share_of(attempt: Mapping[str, Any]) -> Share:
    if attempt["status"] not in ("failed", "crashed", "timeout", "limited"):
        return Share(1)
    message = (attempt["message"] or "").partition("\nTraceback (")[0]
    return Share.of_failure(message or attempt["status"], attempt["ended"] or 0.0, 1)


def _copy(progress: Progress) -> Progress:
    return msgspec.structs.replace(progress)


def _plain(inputs: Mapping[str, Any]) -> dict[str, Any]:
    return {name: msgspec.to_builtins(value) for name, value in inputs.items()}
