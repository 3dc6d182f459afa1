"""Functions as steps of a workflow: run, tried again, and how they ended, ready to be kept."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from mesh.agent.notes import DONE, FAILED, LABEL_LIMIT, Noted, failed
from mesh.agent.outcome import NoRetry, RetryAfter
from mesh.agent.redaction import redactor
from mesh.agent.signature import InvalidOutput, WriteOutput
from mesh.agent.wording import name_of
from mesh.local.errors import Refused, TaskFailed
from mesh.local.options import Backoff, Options

RETRIES = 2
"""Attempts after the first, as of a skill."""
BACKOFF = Backoff()


class Timeout(Exception):
    """A function took longer than it may."""


def name_of_function(function: Callable[..., Any]) -> str:
    """What a step is called that runs it."""
    while isinstance(function, partial):
        function = function.func
    name = getattr(function, "__name__", None)
    return (name if isinstance(name, str) else name_of(function))[:LABEL_LIMIT]


async def outcome_of(
    run: Callable[[], Awaitable[Any]],
    write: WriteOutput,
    options: Options,
    pause: Callable[[float], Awaitable[None]],
) -> Noted:
    """Runs a function until it returns, or has failed as often as it may.

    Raises:
        Timeout: one that may not run twice was given up, and nobody knows what it did.
    """
    retries = options.retries
    if retries < 0:
        retries = RETRIES if options.repeatable else 0
    backoff = options.backoff or BACKOFF
    failures = 0
    while True:
        try:
            return noted_value(await run(), write)
        except Exception as error:  # kept, and raised again in every replay
            if isinstance(error, Timeout) and not options.repeatable:
                raise
            failures += 1
            # Other tasks had retries of their own.
            is_final = isinstance(error, NoRetry | Refused | TaskFailed) or not backoff.is_worth(
                error
            )
            if failures > retries or is_final:
                return failed(error)
            seconds = backoff.pause(failures)
            if isinstance(error, RetryAfter):
                seconds = error.seconds
        await pause(seconds)


def noted_value(value: Any, write: WriteOutput) -> Noted:
    """The end of a function that returned; a failure where its value may not be kept."""
    try:
        raw = write(value)
    except InvalidOutput as error:
        return Noted(FAILED, error_kind="InvalidOutput", error_message=str(error))
    found = redactor.found_in(raw, but_inputs=True)
    if found:
        text = f"its value holds {found}, and values of steps are written down"
        return Noted(FAILED, error_kind="SecretInResult", error_message=text)
    return Noted(DONE, raw)
