"""Runs one agent on one assignment, and hands in its work however it has ended.

An attempt is the agent's program, then the removal of what must not be stored, and then the user's
hooks. Only one that has left no work, or that is to be repeated later, fails as a task.
"""

import contextlib
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, TypeVar

import msgspec

from mesh import Bid, BudgetExceeded, Cancelled, Context, NoRetry, RetryAfter
from mesh.crew.commits import Draft, added_trailers, message
from mesh.crew.errors import CrewError
from mesh.crew.landing.checks import variables
from mesh.crew.records import Ending, Report, Returned, Snapshot, clipped
from mesh.crew.repository import Repository
from mesh.crew.settings import FILE, Settings
from mesh.crew.slots import slot
from mesh.crew.working.hooks import Hooks
from mesh.crew.working.prompts import answer_in
from mesh.external_programs.attempts import CommandFailed
from mesh.external_programs.checkouts import Checkout
from mesh.external_programs.git import Check, GitFailed, unchecked
from mesh.external_programs.known_agents import RESERVED_USD
from mesh.external_programs.runners import CommandRunner, Ended, command_runner
from mesh.external_programs.withholding import Secrets, drop_oversized
from mesh.external_programs.workplaces import once_there_is_space

CLAIMED_CONFIDENCE = 0.8
"""What an agent without a `bid` claims. Its landings and setbacks soon replace that."""
SUMMARY_BYTES, WORDS_BYTES = 4000, 4500
PARTS, SLACK_S = 5, 60.0
"""`setup`, the agent and three runs of hooks each have the timeout. Their task has that of all."""
_READING = (
    "model", "prices", "reserve", "env", "output", "result", "error", "cost", "tokens",
    "limit_status", "later", "grace",
)  # fmt: skip

T = TypeVar("T")
_Conclude = Callable[[Checkout, Callable[[float], Ended]], tuple[str, Report]]


class Assignment(msgspec.Struct, frozen=True):
    """What an agent is given.

    Attributes:
        branch: The name of the branch on which the item will land.
        start: The files that it starts from.
        draft: What its commit's message is made of. Release 0.6 has given none, and its prompt has
            not asked the agent how it has ended.
        scales: By how much the reservation of each agent has grown.
    """

    item: str
    revision: str
    branch: str
    prompt: str
    start: Snapshot
    draft: Draft | None = None
    scales: dict[str, int] = {}


class Command:
    """One agent's program, which runs in private clones of a repository.

    One that `is_lent` is charged at most its reservation, because the budget is somebody else's.

    Raises:
        CrewError: The program is missing, or its settings conflict.
    """

    def __init__(
        self, name: str, settings: Settings, repository: Repository, *, is_lent: bool = False
    ) -> None:
        self.name, self.settings, self.repository = name, settings.agents[name], repository
        own = self.settings
        words, options = list(own.command or ()), dict[str, Any](stdin="prompt")
        if own.agent:
            words, options = own.args, {"agent": own.agent, "reserve": {"usd": RESERVED_USD}}
        access = settings.sandbox if own.agent or settings.confines_all else None
        options |= {"may_run": settings.tests, "sandbox": msgspec.to_builtins(access) or False}
        options |= {key: it for key in _READING if (it := getattr(own, key)) is not None}
        self.reserve: dict[str, float] | None = options.pop("reserve", None)
        self.timeout_s = own.timeout or settings.timeout
        self.hooks = Hooks(repository, self.timeout_s) if settings.hooks else None
        self.options: dict[str, Any] = {
            "retries": own.retries, "reserve": self.reserve, "wait_for_workers": True,
        }  # fmt: skip
        self._runner_for = partial(
            command_runner, words, cwd=repository.top / settings.folder, clone=True,
            copy=settings.copy, setup=settings.setup, is_capped=is_lent, **options,
        )  # fmt: skip
        try:
            self.bid = Bid(**{"confidence": CLAIMED_CONFIDENCE, **own.bid})
            self.runner = self._runner_for(reserve=self.reserve)
        except (TypeError, ValueError) as error:
            raise CrewError(f"the agent {name} cannot run: {error}") from None
        for unit, amount in (self.reserve or {}).items():
            if amount > settings.budget.get(unit, amount):
                raise CrewError(
                    f"an attempt of {name} reserves {unit}={amount:g}, which is more than the "
                    f"whole `budget`: raise that in {FILE}, or lower `reserve` in [agents.{name}]"
                )

    def charge_nothing(self, ctx: Context) -> None:
        """Free the reservation of an attempt whose program has not been started."""
        if self.reserve:
            with contextlib.suppress(BudgetExceeded):
                ctx.spend(usd=0, tokens=0)

    def reserving(self, ctx: Context, scale: int, held: contextlib.ExitStack) -> CommandRunner:
        """Reserve a multiple of the usual amount, and return a runner that may spend it."""
        if scale <= 1 or not self.reserve:
            return self.runner
        most: Any = {unit: amount * scale for unit, amount in self.reserve.items()}
        try:
            held.enter_context(ctx.reserve(**most))
        except BudgetExceeded:
            self.charge_nothing(ctx)
            raise
        return self._runner_for(reserve=most)


def text_of(result: Any) -> str:
    """Return a command's result as a text."""
    if result is None or isinstance(result, str):
        return result or ""
    return msgspec.json.encode(result).decode()


class Attempt:
    """One attempt of the agent `name`. With `is_stopped`, its work is saved for the next one."""

    def __init__(
        self,
        ctx: Context,
        command: Command,
        name: str,
        assignment: Assignment,
        is_stopped: Callable[[], bool],
    ) -> None:
        self._ctx, self._command, self._name, self._assignment = ctx, command, name, assignment
        self._is_stopped = is_stopped
        self._told: Mapping[str, str] = variables(assignment.item, assignment.branch)
        self._prepared_by: float | None = time.monotonic() + command.timeout_s

    def run(self, base: str, *, is_outdated: bool) -> Returned:
        """Work from a commit. An attempt that `is_outdated` only hands in what was saved."""
        ctx, assignment = self._ctx, self._assignment
        conclude = partial(self._with_pulls, self._hand_in_saved if is_outdated else self._conclude)
        scale = 1 if is_outdated else assignment.scales.get(self._name, 1)
        with contextlib.ExitStack() as held:
            runner = self._command.reserving(ctx, scale, held)
            try:
                self._told = {**self._told, **held.enter_context(slot())}
            except OSError:
                self._command.charge_nothing(ctx)
                raise
            inputs = {"prompt": assignment.prompt, "base": base}
            done = runner.run(ctx, inputs, self._told, self._stops, conclude)
        summary, report = done["result"]
        return Returned(
            self._name, done["base"], clipped(summary, SUMMARY_BYTES), done["patch"], done["lfs"],
            done["warnings"], report,
        )  # fmt: skip

    def _stops(self) -> bool:
        if self._prepared_by is not None and time.monotonic() > self._prepared_by:
            seconds = self._command.timeout_s
            raise CommandFailed(f"its clone was not prepared within its timeout of {seconds:g} s")
        return self._is_stopped()

    def _check(self) -> None:
        if self._ctx.cancelled or self._is_stopped():
            raise Cancelled("the attempt was stopped")

    def _with_pulls(
        self, conclude: _Conclude, clone: Checkout, run: Callable[[float], Ended]
    ) -> tuple[str, Report]:
        """Add to a report which commits the agent has merged, or has rebased the item on."""
        summary, report = conclude(clone, run)
        start, repository = self._assignment.start, self._command.repository
        known = start.sides(self._assignment.item)[1]
        if start.patch is None and len(start.bases) == 1:
            known = [*known, clone.base]  # It may have begun at a newer tip.
        found = self._patiently(clone, partial(clone.builds_on, start.bases))
        pulled = [it for it in found if not repository.contains(known, [it])]
        return summary, msgspec.structs.replace(report, pulled=pulled)

    def _hand_in_saved(self, clone: Checkout, run: Callable[[float], Ended]) -> tuple[str, Report]:
        self._prepared_by = None
        self._command.charge_nothing(self._ctx)
        return "", Report("stopped", dropped=self._withhold(clone))

    def _conclude(self, clone: Checkout, run: Callable[[float], Ended]) -> tuple[str, Report]:
        self._prepared_by, command = None, self._command
        secrets = Secrets(command.repository.top, clone)
        try:
            ended = run(command.timeout_s)
            if isinstance(ended.error, RetryAfter):
                raise ended.error
        except Exception:
            # Its files are about to be saved in the user's repository.
            with contextlib.suppress(GitFailed, OSError):
                drop_oversized(clone, unchecked)
                secrets.mask_files(unchecked)
            raise
        dropped = self._withhold(clone)

        def masked(text: str) -> str:
            return secrets.masked(text.encode(errors="replace")).decode(errors="replace")

        answer = answer_in(masked(text_of(ended.result)))
        ending, words = answer.ending or self._unsaid(), answer.words
        if ending == "unsaid":
            words = clipped(answer.summary, WORDS_BYTES // 4, keeps_end=True)
        if ended.error is not None:
            ending, words = self._cut_off(clone, ended), masked(str(ended.error))
        retries = command.settings.retries * (not isinstance(ended.error, NoRetry))
        report = Report(
            ending, clipped(words, WORDS_BYTES), answer.subject, [], [*map(masked, ended.denied)],
            dropped, retries,
        )  # fmt: skip
        if ending in ("done", "exited"):
            report = self._hooked(clone, answer.summary, report)
            report = msgspec.structs.replace(report, words=masked(report.words))
        return answer.summary, report

    def _unsaid(self) -> Ending:
        return "unsaid" if self._command.settings.agent and self._assignment.draft else "exited"

    def _cut_off(self, clone: Checkout, ended: Ended) -> Ending:
        """Return how an agent without a result has ended, or raise its error if it has no work."""
        assert ended.error is not None, "it has no result"
        if ended.is_overdue:
            return "timeout"
        if ended.is_at_reservation:
            return "reservation"
        if not clone.notes.get("continues") and not self._patiently(clone, clone.is_touched):
            raise ended.error
        return "failed"

    def _withhold(self, clone: Checkout) -> list[str]:
        dropped = self._patiently(clone, partial(drop_oversized, clone))
        self._patiently(clone, Secrets(self._command.repository.top, clone).mask_files)
        return dropped

    def _hooked(self, clone: Checkout, summary: str, report: Report) -> Report:
        """Run the user's hooks on the whole change, if there is one."""
        hooks, repository, assignment = (
            self._command.hooks,
            self._command.repository,
            self._assignment,
        )
        if not hooks or (draft := assignment.draft) is None:
            return report
        parent = repository.joined(assignment.start.bases) if assignment.start.patch else clone.base
        if self._patiently(clone, clone.files)[1] == repository.resolve(parent, "tree"):
            return report
        short = clipped(summary, SUMMARY_BYTES)
        text = message(draft.backlog, draft, self._name, short, report.subject, draft.trailers)
        hooked = self._patiently(clone, partial(hooks.run, clone, parent, text, self._told))
        report = msgspec.structs.replace(report, dropped=self._withhold(clone))
        if hooked.is_broken:
            return msgspec.structs.replace(report, ending="failed", words=hooked.refusal, retries=0)
        if hooked.refusal:
            return msgspec.structs.replace(report, ending="refused", words=hooked.refusal)
        subject = hooked.message.strip().partition("\n")[0]
        subject = report.subject if text.startswith(f"{subject}\n") else subject
        trailers = added_trailers(text, hooked.message)
        return msgspec.structs.replace(report, subject=subject, trailers=trailers)

    def _patiently(self, clone: Checkout, read: Callable[[Check], T]) -> T:
        return once_there_is_space(self._ctx, clone, read, self._check)
