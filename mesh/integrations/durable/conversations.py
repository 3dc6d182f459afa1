"""A framework's conversation as a list in an actor's memory, and the messages that steer a run.

Messages are stored before the model answers them, so that an interrupted turn keeps them. If the
model's API then refuses the request, it would refuse every later turn too. The failed turn only
records the list's length, because a redrive may still succeed. If the list has not grown since, the
next run replaces the content of the unanswered messages. Tool results are shortened first, and
removed if that cannot help or has not helped.
"""

import json
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from mesh.agent import Refused
from mesh.agent.actors.memory import OPERATIONS_LIMIT, Memory, MemoryBatch, partial_answer_of
from mesh.agent.records.step_records import DONE
from mesh.integrations.durable import units
from mesh.integrations.durable.answers import current_answers
from mesh.integrations.durable.failures import status_of

Steer = str | Callable[[dict[str, Any]], Any]
"""The name of the input that holds a user's message, or a function from the inputs to it."""
REFUSALS = (400, 413, 422)
"""The HTTP statuses with which an API refuses the content of a request."""
REMOVED = "[Removed, because the model's API refused the request.]"
EXCERPT_LIMIT = 500
"""Characters that remain of a tool's result in a refused request."""
RESULT_REMOVED = f"{REMOVED} The call may have taken effect."
INTERRUPTED = "This call was interrupted before its result was stored. It may have taken effect."
NOT_STARTED = "This call was not carried out."
Shorten = Callable[[Any], Any]
"""Returns what remains of a tool's result in a refused request."""


class Transcript:
    """A list of JSON messages in the memory of whichever actor is running.

    The lists named in `supersedes` are deleted in each step that appends or replaces messages.
    """

    def __init__(self, name: str, *, supersedes: tuple[str, ...] = ()) -> None:
        self._supersedes = supersedes
        self._name = name
        self._refused = f"{name}/refused"

    async def read(self, start: int = 0, count: int | None = None) -> list[Any]:
        """Returns messages, oldest first. A negative `start` counts from the end."""
        with self._lane("read"):
            return await _memory().read(self._name, start, count)

    async def append(self, messages: list[Any], identity: str = "") -> None:
        """Appends messages in one step. Inside a run, `identity` tells its appends apart."""
        if not messages:
            return
        _, step_runner = units.workflow()
        with self._lane(f"append/{identity}"):
            step = step_runner.history.steps.get(step_runner.branch.following)
            if units.in_run() and step is not None and step.state == DONE:
                # A framework puts the time into its messages, so a replay cannot compare them.
                if answer := partial_answer_of(_memory()):
                    answer.note_appended(self._name, messages)
                await step_runner.answered(step.place)
            else:
                await self._batch().append(self._name, *messages).commit()

    async def pop(self) -> Any:
        """Removes and returns the last message, or returns None if there is none."""
        with self._lane("pop"):
            return (await _memory().batch().pop(self._name).delete(self._refused).commit())[0]

    async def replace(self, messages: list[Any]) -> None:
        """Replaces all messages in one step."""
        with self._lane("replace"):
            batch = self._batch().delete(self._name).delete(self._refused)
            await batch.append(self._name, *messages).commit()

    async def note_failure(self, error: BaseException) -> None:
        """Records that the model's API refused the conversation, if `error` says so."""
        if _is_refusal(error):
            with self._lane("length"):
                length = await _memory().length(self._name)
            with self._lane("refused"):
                await _memory().set(self._refused, length)

    async def remove_refused(self, without_content: Callable[[Any, Shorten], Any]) -> None:
        """Rewrites the unanswered messages, if the last run ended with their refusal.

        Args:
            without_content: Returns a message's replacement, or None for a message of the model.
        """
        memory = _memory()
        with self._lane("repair"):
            refused, length = await memory.batch().get(self._refused).length(self._name).commit()
            if refused != length:
                return
            unanswered: list[Any] = []
            batch = memory.batch().delete(self._refused)
            for message in reversed(await memory.tail(self._name, OPERATIONS_LIMIT - 2)):
                if without_content(message, _excerpt) is None:
                    break
                batch.pop(self._name)
                unanswered.insert(0, message)
            rewritten = [without_content(each, _excerpt) for each in unanswered]
            if rewritten == unanswered or REMOVED in json.dumps(unanswered):
                rewritten = [without_content(each, lambda _: RESULT_REMOVED) for each in unanswered]
            await batch.append(self._name, *rewritten).commit()

    def _batch(self) -> MemoryBatch:
        batch = _memory().batch()
        for name in self._supersedes:
            batch.delete(name)
        return batch

    def _lane(self, what: str) -> AbstractContextManager[object]:
        return units.lane(f"memory/{self._name}/{what}") if units.in_run() else nullcontext()


def _excerpt(result: Any) -> Any:
    text = str(result)
    return result if len(text) <= EXCERPT_LIMIT else f"{text[:EXCERPT_LIMIT]} {REMOVED}"


async def steering_messages(steer: Steer | None) -> list[Any]:
    """Takes the calls that wait to steer this turn, and returns their messages.

    Raises:
        Refused: This is not a handler with ``busy="steer"``, or it has no input named `steer`.
    """
    if steer is None:
        return []
    ctx, step_runner = units.workflow()
    if ctx.actor is None:
        raise Refused("InvalidOption", 'steer= needs an actor\'s handler with busy="steer"')
    with units.lane("steering"):
        calls = await ctx.actor.steering()
    if calls:
        # A retry that asked the model anew might end before it comes to these messages.
        current_answers().settle(step_runner.branch)
    if callable(steer):
        return [steer(inputs) for inputs in calls]
    if any(steer not in inputs for inputs in calls):
        raise Refused(
            "InvalidOption",
            f"a steering call has no input {steer!r}: set steer= to the name of the handler's "
            "input that holds the user's message",
        )
    return [inputs[steer] for inputs in calls]


def _memory() -> Memory:
    return units.workflow()[0].memory


def _is_refusal(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):  # All the models of a fallback chain failed.
        return all(map(_is_refusal, error.exceptions))
    return status_of(error) in REFUSALS
