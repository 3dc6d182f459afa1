"""Registers a command as an ordinary skill of an agent. This implements `Agent.add_command`."""

import contextlib
import inspect
import json
import logging
import os
import shlex
import threading
import time
import typing
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Unpack

from mesh.agent import Agent, Bid, Context
from mesh.agent.declaration.handler_options import HandlerOptions, check_options
from mesh.agent.failures.project_files import calling_file
from mesh.agent.jobs.running import PREPARE
from mesh.agent.outcome import Explained
from mesh.agent.signatures.annotations import set_annotations
from mesh.agent.vault import SECRET_REFERENCE
from mesh.commands.attempts import (
    Attempt,
    CommandFailed,
    CommandRefused,
    Program,
    check_not_stopped,
)
from mesh.commands.costs import CostFields, Costs, cost_fields
from mesh.commands.guard import GRACE_S
from mesh.commands.guarded import idle_guards, located
from mesh.commands.output import FORMATS, BadOutput, Format, Output, OutputTooLarge
from mesh.commands.streams import LOOK_S, STOP_S
from mesh.commands.worktrees import GitFailed, NoPatch, UnknownBase, Worktree, Worktrees
from mesh.local.ipc.value_encoding import KEPT, made_plain
from mesh.local.parsing.durations import Duration, checked_seconds
from mesh.local.requests.board_requests import full_prefix

Words = str | Sequence[str | os.PathLike[str]]
Handler = Callable[..., Any]

LATER_S = 30.0
QUOTE_TIMEOUT_S = 10.0
QUOTES_LIMIT = 8
"""How many processes of one quoting command run at once."""
BASE = "base"

_log = logging.getLogger("mesh.agent")


def add_command(
    agent: Agent,
    name: str,
    words: Words,
    /,
    *,
    stdin: str = "",
    inputs: Mapping[str, Any] | Iterable[str] = (),
    output: Format | None = None,
    result: str = "",
    error: str = "",
    cost: str = "",
    tokens: str = "",
    model: str = "",
    prices: Sequence[float] | None = None,
    bid: Bid | None = None,
    quote: Words | None = None,
    quote_timeout: Duration = QUOTE_TIMEOUT_S,
    on: str = "",
    where: Mapping[str, Any] | None = None,
    store: str = "",
    worktree: bool = False,
    cwd: str | os.PathLike[str] = "",
    env: Mapping[str, str] | None = None,
    grace: Duration = GRACE_S,
    later: Duration = LATER_S,
    **options: Unpack[HandlerOptions],
) -> Handler:
    """Registers a command as a skill, which runs it once for each attempt.

    The command reads its inputs from stdin, prints its result, and logs to stderr. Exit status 75
    asks for a retry after `later`, 65 forbids a retry, and any other failure is retried.

    A field is a path into the command's JSON output, such as ``item.text``. A number in it selects
    an item of a list, and ``*`` selects all items or values.

    Args:
        agent: The agent that gets the skill.
        name: The skill's name.
        words: The program and its arguments, as a list or as one string. No shell runs them.
        stdin: The name of the skill's only input, whose text is then all that the command reads.
            By default it reads all inputs as one JSON object.
        inputs: The names of the inputs, if they are texts, or their types by name. An input whose
            type allows None is optional. By default the skill takes any inputs.
        output: What the command prints: ``"text"``, one ``"json"`` value, or a value on each line
            (``"jsonl"``). The default is JSON if a field is named, and text otherwise.
        result: The field that holds the result. Of several lines, the last that has it counts.
        error: A field in which the command reports a failure, although it exits with 0.
        cost: The field that holds the cost in dollars. Several are added up. It needs ``reserve``.
        tokens: The field that holds a model's usage object. It needs ``reserve`` too.
        model: The model whose list prices apply to `tokens`.
        prices: Instead, the dollars for a million tokens of input, of output, and optionally of
            cached input.
        bid: What the agent bids for every task.
        quote: A command that bids for each task. It gets the same stdin. It prints a cost, or the
            fields of a `Bid` as a JSON object, or nothing to abstain.
        quote_timeout: How long that command may take.
        on: A prefix of blackboard keys. The skill then reacts to their entries, with the inputs
            ``key`` and ``value``. Use `Agent.on` on the returned handler for further options.
        where: The reaction's filter on the value's fields.
        store: The key under which the reaction stores its result. ``{key}`` stands for the entry's
            key, and ``{name}`` for its part after the prefix, which is also added to a final slash.
        worktree: Whether each attempt runs in its own git worktree, at the commit that the input
            ``base`` names, by default ``HEAD``. The skill then returns ``result``, ``base``,
            ``files`` and ``patch``, which is a blob, or None if nothing has changed.
        cwd: The working directory, relative to the agent's file.
        env: Further variables, in which ``${secret:NAME}`` is replaced by that secret. The command
            inherits the worker's environment, without the mesh's tokens.
        grace: The time between SIGTERM and SIGKILL. An exclusive task gets a second at most.
        later: The pause after exit status 75.
        **options: The options of `Agent.skill`, such as ``timeout``, ``slots`` and ``reserve``.

    Returns:
        The handler, which callers can pass instead of the skill's name.

    Raises:
        ValueError: A program is missing, a worktree has no repository, or the arguments conflict.
    """
    check_options(add_command, options, HandlerOptions)
    if options.get("inline"):
        raise ValueError("a command cannot be inline, because it would block its peer")
    if bid is not None and quote is not None:
        raise ValueError("give either a fixed `bid` or a command that makes a `quote`, not both")
    if (where is not None or store) and not on:
        raise ValueError("`where` and `store` are for a reaction: name its prefix with `on`")
    folder = (Path(calling_file()).parent / cwd).absolute()
    quote_timeout = checked_seconds("quote_timeout", quote_timeout)
    times = checked_seconds("grace", grace), checked_seconds("later", later)
    program = _program(words, folder, env or {}, *times)
    reserve = options.get("reserve") or {}
    skill = _CommandSkill(
        program,
        stdin,
        (_format(output, result or error or cost or tokens), result, error),
        cost_fields(cost, tokens, model, prices, reserve),
        reserve,
        Worktrees(folder, "attempts") if worktree else None,
        _key_maker(store, on, is_filtered=bool(where)) if store else None,
    )
    handler = _handler(skill, name, _input_types(inputs, stdin, is_reaction=bool(on)), worktree)
    if options.get("description") is None:
        options["description"] = f"Runs {Path(program.words[0]).name}."
    declare: Any = agent.skill
    declare(name=name, **options)(handler)
    if on:
        agent.on(on, where=where)(handler)
    if bid is not None:
        agent.quote(handler)(lambda: bid)
    elif quote is not None:
        quoting = _program(quote, folder, env or {}, *times)
        agent.quote(handler, timeout=quote_timeout)(_quote_handler(quoting, stdin))
    return handler


def _program(
    given: Words, cwd: Path, env: Mapping[str, str], grace_s: float, later_s: float
) -> Program:
    words = shlex.split(given) if isinstance(given, str) else [os.fspath(word) for word in given]
    if any(SECRET_REFERENCE.search(word) for word in words):
        raise ValueError("every user of the host can read command lines: put secrets into `env`")
    for name, value in env.items():
        if type(value) is not str:
            raise TypeError(f"the value of {name} must be a string, not {type(value).__name__}")
    if not cwd.is_dir():
        raise ValueError(f"there is no folder {cwd} to run the command in")
    return Program(located(words, cwd, {**os.environ, **env}), cwd, dict(env), grace_s, later_s)


def _format(output: Format | None, field: str) -> Format:
    if output not in (None, *FORMATS):
        raise ValueError(f"`output` must be text, json or jsonl, not {output!r}")
    if output == "text" and field:
        raise ValueError(f"text has no field {field!r}: set `output` to json or jsonl")
    return output or ("json" if field else "text")


def _input_types(
    inputs: Mapping[str, Any] | Iterable[str], stdin: str, *, is_reaction: bool
) -> dict[str, Any]:
    names = [inputs] if isinstance(inputs, str) else inputs
    types = dict(names) if isinstance(names, Mapping) else dict.fromkeys(names, str)
    if is_reaction:
        if strangers := {*types, stdin or "key"} - {"key", "value"}:
            raise ValueError(f"a reaction has the inputs key and value, and no {min(strangers)!r}")
        return {"key": str, "value": Any} | types
    if stdin and (unread := types.keys() - {stdin}):
        raise ValueError(
            f"the command reads only the input {stdin!r}, so it could not get {min(unread)!r}: "
            "without `stdin`, it gets all inputs as JSON"
        )
    return types or ({stdin: str} if stdin else {})


def _key_maker(store: str, on: str, *, is_filtered: bool) -> Callable[[str], str]:
    template, prefix = store + "{name}" * store.endswith("/"), full_prefix(on)

    def key_for(key: str) -> str:
        parts = template.split("{key}")
        return key.join(part.replace("{name}", key.removeprefix(prefix)) for part in parts)

    if full_prefix(key_for(f"{prefix}name")).startswith(prefix) and not is_filtered:
        raise ValueError(
            f"a result under {store!r} would start the reaction to {on!r} again: store it under "
            "another prefix"
        )
    return key_for


def _handler(skill: "_CommandSkill", name: str, types: dict[str, Any], has_base: bool) -> Handler:
    """Return a function whose signature declares the inputs. Without any, it takes all."""

    def handler(ctx: Context, /, **inputs: Any) -> Any:
        return skill.run(ctx, inputs)

    parameter = inspect.Parameter
    others = [] if types else [parameter("_inputs", parameter.VAR_KEYWORD)]
    types = ({BASE: str | None} if has_base else {}) | types
    named = []
    for each, kind in types.items():
        default = None if type(None) in typing.get_args(kind) else parameter.empty
        try:
            named.append(parameter(each, parameter.KEYWORD_ONLY, default=default))
        except ValueError:
            raise ValueError(
                f"{each!r} cannot name an input: use letters, digits and _, and no Python keyword"
            ) from None
    context = parameter("_context", parameter.POSITIONAL_ONLY)
    handler.__name__ = handler.__qualname__ = name
    vars(handler)["__signature__"] = inspect.Signature([context, *named, *others])
    vars(handler)[PREPARE] = skill.prepare
    returned = Any if has_base or skill.format != "text" else str
    set_annotations(handler, {"_context": Context, **types, "return": returned})
    return handler


def _stdin_of(inputs: Mapping[str, Any], name: str) -> bytes:
    value = inputs[name] if name else inputs
    if value is None or isinstance(value, str):
        return (value or "").encode()
    return json.dumps(made_plain(value, KEPT), ensure_ascii=False).encode() + b"\n"


def _quote_handler(program: Program, stdin: str) -> Handler:
    room = threading.Semaphore(QUOTES_LIMIT)

    def quote(ctx: Context, /, **inputs: Any) -> Bid | None:
        while not room.acquire(timeout=LOOK_S):
            check_not_stopped(ctx)
        try:
            attempt = Attempt(ctx, program, Output("text", "", "", lambda value: None))
            printed = str(attempt.result(attempt.run(_stdin_of(inputs, stdin), {}, None)))
        finally:
            room.release()
        try:
            told = json.loads(printed.strip() or "null")
            if told is None:
                return None
            return Bid(**told) if isinstance(told, dict) else Bid(cost=told)
        except (TypeError, ValueError, RecursionError) as error:
            raise BadOutput(
                f"a quote must be a cost, a JSON object with the fields of a bid, or empty, and "
                f"not {printed[:80]!r}: {error}"
            ) from None

    return quote


class _CommandSkill:
    """What the handler of a command's skill does."""

    def __init__(
        self,
        program: Program,
        stdin: str,
        output: tuple[Format, str, str],
        cost_fields: CostFields,
        reserve: Mapping[str, Any],
        worktrees: Worktrees | None,
        key_for: Callable[[str], str] | None,
    ) -> None:
        self._program, self._stdin, self._output = program, stdin, output
        self._cost_fields, self._reserve = cost_fields, reserve
        self._worktrees, self._key_for = worktrees, key_for
        self.format = output[0]

    def prepare(self) -> None:
        """Start a guard, and clean up after earlier workers."""
        idle_guards.prepare()
        self._sweep_later(self._program.grace_s + STOP_S)

    def run(self, ctx: Context, inputs: dict[str, Any]) -> Any:
        """Run one attempt, and return its result."""
        if self._worktrees is None:
            result = self._run_command(ctx, inputs, None)
        else:
            result = self._run_in_worktree(ctx, inputs, self._worktrees)
        if self._key_for is not None:
            ctx.board_sync.put(self._key_for(inputs["key"]), result)
        return result

    def _run_command(self, ctx: Context, inputs: dict[str, Any], worktree: Worktree | None) -> Any:
        costs = Costs(self._cost_fields)
        attempt = Attempt(ctx, self._program, Output(*self._output, costs.take))
        told = {} if worktree is None else {"MESH_BASE": worktree.base}
        if ctx.change is not None:
            told["MESH_KEY"] = inputs["key"]
        ending = attempt.run(_stdin_of(inputs, self._stdin), told, worktree)
        # A command that was killed may have spent more than it has reported.
        if ending.status >= 0 and (self._cost_fields.usd or self._cost_fields.tokens):
            for field in costs.unreported:
                text = (
                    f"the output has no cost in the field {field!r}, so the reservation is charged"
                )
                ctx.log(text, level="warning")
            ctx.spend(**costs.amounts(self._reserve))
        return attempt.result(ending)

    def _run_in_worktree(self, ctx: Context, inputs: dict[str, Any], worktrees: Worktrees) -> Any:
        def check() -> None:
            check_not_stopped(ctx)

        self._sweep_later()
        with self._git_errors():
            base = inputs.pop(BASE, None) or "HEAD"
            worktree = worktrees.add(f"{ctx.task}-{ctx.attempt}", base, check)
        try:
            result = self._run_command(ctx, inputs, worktree)
            with self._git_errors():
                patch = worktree.patch(check)
            blob = ctx.blobs_sync.put(patch.text) if patch.files else None
        except Exception as error:
            if ctx.cancelled or isinstance(error, OutputTooLarge):
                # Its processes may still be ending, and a stopped handler has little time.
                worktree.release()
                self._sweep_later(self._program.grace_s + STOP_S)
            elif note := worktree.discard():
                ctx.log(note, level="warning")
                if isinstance(error, Explained):
                    error.args = (f"{error}\n{note}",)
            raise
        worktree.remove()
        return {"result": result, "base": patch.base, "files": patch.files, "patch": blob}

    @contextlib.contextmanager
    def _git_errors(self) -> Iterator[None]:
        try:
            yield
        except (UnknownBase, NoPatch) as error:
            raise CommandRefused(str(error)) from None
        except GitFailed as error:
            raise CommandFailed(str(error)) from None

    def _sweep_later(self, again_s: float | None = None) -> None:
        """Sweep in the background, and once more when commands that are ending will have ended."""

        def sweep(worktrees: Worktrees) -> None:
            for pause_s in (0.0,) if again_s is None else (0.0, again_s):
                time.sleep(pause_s)
                try:
                    for note in worktrees.sweep():
                        _log.warning("an attempt did not finish, and %s", note)
                except OSError as error:
                    _log.warning("cannot clean up the worktrees in %s: %s", worktrees.folder, error)

        if self._worktrees is not None:
            threading.Thread(target=sweep, args=(self._worktrees,), daemon=True).start()
