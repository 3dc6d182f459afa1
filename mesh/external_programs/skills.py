"""Registers a command as an ordinary skill of an agent. This implements `Agent.add_command`."""

import inspect
import json
import os
import threading
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Unpack

from mesh.agent import Agent, Bid, Context
from mesh.agent.declaration.handler_options import HandlerOptions, check_options
from mesh.agent.failures.project_files import calling_file
from mesh.agent.jobs.running import PREPARE
from mesh.external_programs.attempts import Attempt, Program, Words, check_not_stopped
from mesh.external_programs.guard import GRACE_S
from mesh.external_programs.known_agents import RESERVED_USD, TIMEOUT_S
from mesh.external_programs.output import BadOutput, Format, Output
from mesh.external_programs.runners import LATER_S, CommandRunner, command_runner, stdin_of
from mesh.external_programs.streams import LOOK_S
from mesh.external_programs.workplaces import BASE
from mesh.local.parsing.durations import Duration, checked_seconds
from mesh.local.requests.board_requests import full_prefix
from mesh.local.values.annotations import set_annotations

__all__ = ["CommandRunner", "add_command", "command_runner"]

Handler = Callable[..., Any]

QUOTE_TIMEOUT_S = 10.0
QUOTES_LIMIT = 8
"""How many processes of one quoting command run at once."""


def add_command(
    owner: Agent,
    name: str,
    words: Words = (),
    /,
    *,
    agent: str = "",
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
    clone: bool = False,
    copy: Sequence[str] = (),
    setup: str = "",
    sandbox: bool | Mapping[str, Sequence[str]] | None = None,
    cwd: str | os.PathLike[str] = "",
    env: Mapping[str, str] | None = None,
    grace: Duration = GRACE_S,
    later: Duration = LATER_S,
    limit_status: int | None = None,
    **options: Unpack[HandlerOptions],
) -> Handler:
    """Registers a command as a skill, which runs it once for each attempt.

    The command reads its inputs from stdin, prints its result, and logs to stderr. Exit status 75
    asks for a retry after `later`, 65 forbids a retry, and any other failure is retried.

    A field is a path into the command's JSON output, such as ``item.text``. A number in it selects
    an item of a list, and ``*`` selects all items or values.

    Args:
        owner: The agent that gets the skill.
        name: The skill's name.
        words: The program and its arguments, as a list or as one string. No shell runs them.
        agent: A known coding agent: ``"codex"``, ``"claude"``, ``"gemini"`` or ``"opencode"``. It
            gets the input ``prompt``, and is paused at its usage limit. This sets the defaults of
            `words`, and of the fields, reserves $2, and allows 30 minutes. Words that
            begin with an option are added to the agent's usual command.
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
        clone: Whether each attempt runs in its own private clone, at the commit that the input
            ``base`` names. That defaults to the branch that is checked out now, and a base such as
            ``origin/main`` is fetched. A retry on this host continues from the saved work. The
            skill then returns ``result``, ``base``, ``files``, ``lfs``, ``warnings`` and ``patch``,
            which is a blob, or None if nothing has changed.
        copy: Files or folders to copy into each checkout, such as ``.env``, relative to `cwd`.
        setup: A shell line that prepares each checkout. What it and `copy` create is no part of the
            change.
        sandbox: Whether the command and its setup are confined to their clone, as a known agent is
            by default. A mapping also confines them, and adds the lists of paths ``read`` and
            ``write``, and the variables in ``env``.
        cwd: The working directory, relative to the agent's file.
        env: Further variables, in which ``${secret:NAME}`` is replaced by that secret. The command
            inherits the worker's environment, without the mesh's tokens and other secrets.
        grace: The time between SIGTERM and SIGKILL. An exclusive task gets a second at most.
        later: The pause after exit status 75.
        limit_status: The exit status with which the command says that it has reached a usage limit.
            The agent is then paused, and the task goes to another or waits, without using a retry.
        **options: The options of `Agent.skill`, such as ``timeout``, ``slots`` and ``reserve``.

    Returns:
        The handler, which callers can pass instead of the skill's name.

    Raises:
        ValueError: A program is missing, a checkout has no repository, or the arguments conflict.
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
    if agent:
        options["reserve"] = options.get("reserve") or {"usd": RESERVED_USD}
        options["timeout"] = options.get("timeout") or TIMEOUT_S
        stdin = stdin or ("value" if on else "")
    runner = command_runner(
        words, cwd=folder, agent=agent, stdin=stdin, output=output, result=result, error=error,
        cost=cost, tokens=tokens, model=model, prices=prices, reserve=options.get("reserve"),
        clone=clone, copy=copy, setup=setup, env=env, grace=grace, later=later,
        limit_status=limit_status, sandbox=sandbox,
    )  # fmt: skip
    key_for = _key_maker(store, on, is_filtered=bool(where)) if store else None
    types = _input_types(inputs, runner.stdin, is_reaction=bool(on))
    handler = _handler(runner, name, types, key_for)
    if options.get("description") is None:
        options["description"] = f"Runs {Path(runner.program.words[0]).name}."
    declare: Any = owner.skill
    declare(name=name, **options)(handler)
    if on:
        owner.on(on, where=where)(handler)
    if bid is not None:
        owner.quote(handler)(lambda: bid)
    elif quote is not None:
        quoting = runner.program.with_words(quote)
        owner.quote(handler, timeout=quote_timeout)(_quote_handler(quoting, runner.stdin))
    return handler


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


def _handler(
    runner: CommandRunner, name: str, types: dict[str, Any], key_for: Callable[[str], str] | None
) -> Handler:
    """Return a function whose signature declares the inputs. Without any, it takes all."""

    def handler(ctx: Context, /, **inputs: Any) -> Any:
        result = runner.run(ctx, inputs)
        if key_for is not None:
            ctx.board_sync.put(key_for(inputs["key"]), result)
        return result

    has_base = runner.workplace is not None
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
    vars(handler)[PREPARE] = runner.prepare
    returned = Any if has_base or runner.format != "text" else str
    set_annotations(handler, {"_context": Context, **types, "return": returned})
    return handler


def _quote_handler(program: Program, stdin: str) -> Handler:
    room = threading.Semaphore(QUOTES_LIMIT)

    def quote(ctx: Context, /, **inputs: Any) -> Bid | None:
        while not room.acquire(timeout=LOOK_S):
            check_not_stopped(ctx)
        try:
            attempt = Attempt(ctx, program, Output("text", "", "", lambda value: None))
            printed = str(attempt.result(attempt.run(stdin_of(inputs, stdin), {}, None)))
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
