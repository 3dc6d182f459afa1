"""Runs a command for a handler: in its checkout, with its cost, its transcript and its limit."""

import json
import logging
import math
import os
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from mesh.agent import Context
from mesh.agent.outcome import Cancelled, Explained, UsageLimit
from mesh.definitions.typed_values import plain_value
from mesh.external_programs import streams
from mesh.external_programs.agent_events import AnyEvents, Limit
from mesh.external_programs.attempts import (
    DO_NOT_RETRY,
    LATER,
    Attempt,
    Program,
    Words,
    check_not_stopped,
    variables_of,
    words_of,
)
from mesh.external_programs.checkouts import Checkout, plain_title
from mesh.external_programs.clones import Clones
from mesh.external_programs.costs import CostFields, Costs, cost_fields
from mesh.external_programs.git import Check
from mesh.external_programs.guard import GRACE_S
from mesh.external_programs.guarded import idle_guards
from mesh.external_programs.known_agents import (
    CONTINUED,
    RESERVED_USD,
    KnownAgent,
    completed,
    known_agent,
    usual_words,
)
from mesh.external_programs.output import FORMATS, Format, Output
from mesh.external_programs.sandbox.access import Access
from mesh.external_programs.sandbox.launcher import Needs, Sandbox, require_sandbox
from mesh.external_programs.sandbox.nesting import Start
from mesh.external_programs.transcripts import Transcript
from mesh.external_programs.workplaces import BASE, Workplace
from mesh.local.errors import BudgetExceeded
from mesh.local.ipc.value_encoding import KEPT, made_plain
from mesh.local.parsing.durations import Duration, checked_seconds

LATER_S = 30.0
PURPOSE = "attempts"

_log = logging.getLogger("mesh.agent")


class Ended(NamedTuple):
    """How one run of a command has ended.

    Attributes:
        error: Why it has no result.
        overspent: The error of a budget that its cost has exceeded.
        usd: What it was charged.
        is_overdue: Whether it was ended because its time was up.
        is_at_reservation: Whether it has spent all that was reserved for it.
        denied: The commands that a known agent was not allowed to run.
    """

    result: Any
    error: Explained | None
    overspent: BudgetExceeded | None
    usd: float
    is_overdue: bool
    is_at_reservation: bool
    denied: Sequence[str]

    def value(self) -> Any:
        """Return the result, or raise the error."""
        if error := self.overspent or self.error:
            raise error
        return self.result


Conclude = Callable[[Checkout, Callable[[float], Ended]], Any]
"""Is given a checkout, and a function that runs the command there for some seconds at most. What
it returns is delivered as the result, with the checkout's change."""


def command_runner(
    words: Words,
    *,
    cwd: str | os.PathLike[str],
    agent: str = "",
    stdin: str = "",
    output: Format | None = None,
    result: str = "",
    error: str = "",
    cost: str = "",
    tokens: str = "",
    model: str = "",
    prices: Sequence[float] | None = None,
    reserve: Mapping[str, Any] | None = None,
    clone: bool = False,
    copy: Sequence[str] = (),
    setup: str = "",
    env: Mapping[str, str] | None = None,
    grace: Duration = GRACE_S,
    later: Duration = LATER_S,
    limit_status: int | None = None,
    sandbox: bool | Mapping[str, Sequence[str]] | None = None,
    may_run: Sequence[str] = (),
    is_capped: bool = False,
) -> "CommandRunner":
    """Check the options of `add_command` that say how a command is run and read.

    A command that `is_capped` is charged at most its reservation. `may_run` are shell lines that a
    known agent is allowed to run also without a sandbox.

    Raises:
        TypeError, ValueError: A program or a repository is missing, or the options conflict.
    """
    folder, given, known = Path(cwd).absolute(), words_of(words), None
    fields = {"result": result, "error": error, "cost": cost, "tokens": tokens}
    access = access_of(sandbox, folder, clone=clone, is_known=bool(agent))
    if agent:
        known = known_agent(agent)
        fields = {name: field or known.fields.get(name, "") for name, field in fields.items()}
        stdin, output = stdin or "prompt", output or "jsonl"
        reserve, model = reserve or {"usd": RESERVED_USD}, model or _model_in(given)
        whole = {**os.environ, **(env or {})}
        if not given or given[0].startswith("-"):
            usual = usual_words(known, folder, may_run, access)
            given = completed(known, usual, given, model, reserve.get("usd"))
            given = known.fitted(Start(given, whole, folder, access is not None))
        env, model = (
            {**(env or {}), **known.variables(whole)},
            model or known.model_in(whole, given),
        )
    if limit_status in (LATER, DO_NOT_RETRY) or limit_status not in (None, *range(1, 256)):
        raise ValueError(f"`limit_status` must be from 1 to 255, but not {DO_NOT_RETRY} or {LATER}")
    if (copy or setup) and not clone:
        raise ValueError("`copy` and `setup` prepare a checkout: add `clone`")
    program = _program(given, folder, env or {}, grace, later)
    reading = _format(output, next(filter(None, fields.values()), ""))
    if known is not None and prices is None:
        listed = None if fields["cost"] else model  # Some report their own dollars.
        costs = CostFields(fields["cost"], fields["tokens"], agents_model=listed)
    else:
        costs = cost_fields(fields["cost"], fields["tokens"], model, prices, reserve or {})
    workplace = None
    if clone:
        owner = f"agent-{plain_title(agent or Path(given[0]).name)}"
        clones = Clones(folder, PURPOSE, None if access is None else Sandbox(access, owner))
        workplace = Workplace(clones, copy, setup, program.grace_s)
    return CommandRunner(
        program, stdin, (reading, fields["result"], fields["error"]), costs, reserve or {},
        workplace, known, limit_status, is_capped,
    )  # fmt: skip


def access_of(sandbox: Any, folder: Path, *, clone: bool, is_known: bool) -> Access | None:
    """Return what a command's sandbox has, or None if it has no sandbox."""
    if sandbox is False or (sandbox is None and not (clone and is_known)):
        return None
    if not clone:
        raise ValueError("`sandbox` confines a command to its checkout: add `clone`")
    try:
        access = msgspec.convert({} if sandbox in (None, True) else sandbox, Access).at(folder)
    except msgspec.ValidationError as error:
        raise TypeError(
            f"`sandbox` takes a flag, or the lists read, write and env: {error}"
        ) from None
    require_sandbox("`sandbox=False`")
    return access


def _model_in(words: Sequence[str]) -> str:
    """Return the model that an agent's own arguments name."""
    parts = [part for word in words for part in word.split("=", word.startswith("--model="))]
    named = [it for flag, it in pairwise(parts) if flag in ("--model", "-m")]
    return named[-1] if named else ""


def _program(
    words: Words, cwd: Path, env: Mapping[str, str], grace: Duration, later: Duration
) -> Program:
    times = checked_seconds("grace", grace), checked_seconds("later", later)
    for name, value in env.items():
        if type(value) is not str:
            raise TypeError(f"the value of {name} must be a string, not {type(value).__name__}")
    if not cwd.is_dir():
        raise ValueError(f"there is no folder {cwd} to run the command in")
    return Program((), cwd, dict(env), *times).with_words(words)


def _format(output: Format | None, field: str) -> Format:
    if output not in (None, *FORMATS):
        raise ValueError(f"`output` must be text, json or jsonl, not {output!r}")
    if output == "text" and field:
        raise ValueError(f"text has no field {field!r}: set `output` to json or jsonl")
    return output or ("json" if field else "text")


def stdin_of(inputs: Mapping[str, Any], name: str) -> bytes:
    """Return the input with this name as a command reads it, or without a name all inputs."""
    value = plain_value(inputs[name] if name else inputs)
    if value is None or isinstance(value, str):
        return (value or "").encode()
    return json.dumps(plain_value(made_plain(value, KEPT)), ensure_ascii=False).encode() + b"\n"


class CommandRunner:
    """Runs a command once for each attempt, in a handler's thread. See `command_runner`."""

    def __init__(
        self,
        program: Program,
        stdin: str,
        output: tuple[Format, str, str],
        cost_fields: CostFields,
        reserve: Mapping[str, Any],
        workplace: Workplace | None,
        known: KnownAgent | None,
        limit_status: int | None,
        is_capped: bool,
    ) -> None:
        self.program, self.stdin, self.workplace = program, stdin, workplace
        self._output, self._cost_fields, self._reserve = output, cost_fields, reserve
        self._known, self._limit_status, self._is_capped = known, limit_status, is_capped
        self.format = output[0]
        self._unpriced: set[str] = set()

    def prepare(self) -> None:
        """Start a guard, and clean up after earlier workers."""
        idle_guards.prepare()
        if self.workplace is not None:
            self.workplace.sweep_later(is_repeated=True)

    def run(
        self,
        ctx: Context,
        inputs: Mapping[str, Any],
        env: Mapping[str, str] | None = None,
        stop: Callable[[], bool] | None = None,
        conclude: Conclude = lambda checkout, run: run(math.inf).value(),
    ) -> Any:
        """Run one attempt, and return its result.

        Args:
            ctx: The handler's context.
            inputs: The task's inputs. In a checkout, ``base`` names its base.
            env: Further variables for the command and its setup.
            stop: When this returns true, the command is ended and its work is saved.
            conclude: Runs the command in its checkout, and makes a result of how it has ended.

        Raises:
            Cancelled: The attempt was stopped.
            UsageLimit: The command has reached its usage limit.
        """

        def check() -> None:
            check_not_stopped(ctx)
            if stop is not None and stop():
                raise Cancelled("the command was stopped")

        told = dict(env or {})
        if ctx.change is not None and "key" in inputs:
            told["MESH_KEY"] = inputs["key"]
        if self.workplace is None:
            return self._run_command(ctx, stdin_of(inputs, self.stdin), told, check, None).value()
        stdin = stdin_of({name: it for name, it in inputs.items() if name != BASE}, self.stdin)
        try:
            # In a sandbox, the setup runs a change's code, and gets none of an agent's keys.
            shared = self.program._replace(env={}) if self.workplace.is_confined else self.program
            variables = variables_of(ctx, shared) | told
            checkout = self.workplace.open(ctx, inputs.get(BASE), stdin, variables, check)
        except Exception:
            self._charge_nothing(ctx)
            raise
        told["MESH_BASE"] = checkout.base
        if saved := checkout.notes.get("continues"):
            told["MESH_CONTINUES"] = saved
            stdin += CONTINUED.encode() if self._known else b""
        run = partial(self._run_command, ctx, stdin, told, check, checkout)
        return self.workplace.work_in(ctx, checkout, partial(conclude, checkout, run), check)

    def _run_command(
        self,
        ctx: Context,
        stdin: bytes,
        told: Mapping[str, str],
        check: Check,
        checkout: Checkout | None,
        seconds: float = math.inf,
    ) -> Ended:
        events = AnyEvents() if self._known is None else self._known.events()
        costs, transcript = Costs(self._cost_fields), Transcript(ctx, events)

        def observe(value: Any) -> None:
            transcript.take(value)
            costs.take(value)

        output, status = Output(*self._output, observe), -1
        attempt = Attempt(ctx, self.program, output, check)
        needs = Needs([*variables_of(ctx, self.program), *told])
        if (known := self._known) is not None:
            needs = needs._replace(
                account=known.account,
                finish=lambda folder: costs.replace(known.requests_in(folder)),
            )
        launch = streams.run if checkout is None else checkout.launcher(needs)
        try:
            status = (ending := attempt.run(stdin, told, checkout, seconds, launch)).status
        finally:
            transcript.end(status)
        has_failed = bool(status) or output.failure is not None
        limit = events.limit if has_failed else None
        if limit is None and status == self._limit_status and not ending.error:
            limit = Limit(f"it exited with status {status}")
        # Only a known agent's silence shows that it was refused, as for a missing login.
        is_refused = limit is not None or (self._known is not None and has_failed and status >= 0)
        has_worked = transcript.has_worked or not costs.is_zero or ending.is_overdue
        amounts = costs.amounts(self._reserve, is_capped=self._is_capped)
        result = error = overspent = None
        if is_refused and not (has_worked or (checkout and checkout.is_touched(check))):
            amounts = {}
            self._charge_nothing(ctx)
        elif status >= 0 or limit is not None:
            overspent = self._charge(ctx, costs, amounts)
        else:  # A command that was killed may have spent more than it has reported.
            amounts = dict(self._reserve)
        if limit is not None:
            raise overspent or UsageLimit(attempt.at_limit(limit.message), limit.retry_in_s)
        try:
            result = attempt.result(ending)
        except Explained as failure:
            error = failure
        return Ended(
            result, error, overspent, amounts.get("usd", 0.0), ending.is_overdue,
            events.is_at_budget or costs.reach(self._reserve), events.denied,
        )  # fmt: skip

    def _charge(self, ctx: Context, costs: Costs, amounts: dict[str, Any]) -> BudgetExceeded | None:
        for field in costs.unreported:
            text = f"the output has no cost in the field {field!r}, so the reservation is charged"
            ctx.log(text, level="warning")
        for model in sorted(costs.unpriced):
            why = f"the price list lacks {model!r}" if model else "its model is not known"
            text = (
                f"each attempt of {Path(self.program.words[0]).name} is charged its whole "
                f"reservation, because {why}: give it `prices`{' or a `model`' * (not model)}"
            )
            ctx.log(text, level="warning")
            if model not in self._unpriced:
                self._unpriced.add(model)
                _log.warning("%s", text)
        try:
            if self._cost_fields.usd or self._cost_fields.tokens:
                ctx.spend(**amounts)
        except BudgetExceeded as error:
            return error
        return None

    def _charge_nothing(self, ctx: Context) -> None:
        if self._reserve and not ctx.cancelled:
            ctx.spend(usd=0, tokens=0)
