"""Decides what each leg of a run gives to LangGraph, so that the input takes effect only once."""

import dataclasses
from contextlib import suppress
from itertools import islice
from typing import Any

from langchain_core.messages import convert_to_messages
from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import CheckpointTuple
from langgraph.types import Command, Interrupt
from msgspec.msgpack import encode

from mesh.agent import Refused
from mesh.agent.actors.memory import partial_answer_of
from mesh.agent.actors.partial_answer import PartialAnswer
from mesh.definitions.limits import PARTIAL_TEXT_BYTES
from mesh.integrations.durable import units
from mesh.integrations.langgraph.history.log import Log
from mesh.integrations.langgraph.patches import is_interrupt_id, read_task_statuses
from mesh.integrations.langgraph.threads.actor_memory import has_superseded
from mesh.integrations.langgraph.threads.checkpoints import Checkpoints
from mesh.integrations.langgraph.threads.thread_reader import Thread

ADDRESS = ("checkpoint_id", "checkpoint_map", "checkpoint_ns")
"""The configurable values with which a run starts from an earlier checkpoint."""


async def stopped_answers(*, then: Any = None) -> list[Any]:
    """Returns the messages that ``keep_partial=`` has kept, for the input of the turn's graph.

    Write ``{"messages": await stopped_answers(then=text)}``. They are deleted in the step that
    stores this input in the thread, so a turn that ends earlier leaves them for the next one.

    Args:
        then: The turn's own message from the user, which is returned after the others. If the turn
            is cancelled before that step, it is kept with them.

    Raises:
        Refused: The running handler has no ``keep_partial=``.
    """
    ctx, step_runner = units.workflow()
    if ctx.actor is None or (answer := partial_answer_of(ctx.memory)) is None:
        raise Refused(
            "NoPartialAnswers",
            "this handler keeps no stopped answers: declare it with "
            '`@threads.handler(keep_partial="stopped")`',
        )
    answer.read_at = step_runner.counting.following
    if then is not None:
        _keep(answer, then)
    kept = await ctx.memory.read(answer.name)
    answer.handed_over = list(kept)
    return kept if then is None else [*kept, then]


def keep_if_stopped(input: Any) -> None:
    """Has ``keep_partial=`` keep the user's message that follows `stopped_answers` in an input."""
    answer = partial_answer_of(units.workflow()[0].memory)
    match input:
        case {"messages": [*earlier, last]} if answer and earlier == answer.handed_over:
            _keep(answer, last)


def _keep(answer: PartialAnswer, given: Any) -> None:
    """Keeps a user's message until `ThreadRun.takes_input` has had its effect, in any attempt."""
    history = units.workflow()[1].history
    # The steps before the read may have stored the message of an earlier run in this turn.
    later = islice(history.positions, history.position(answer.read_at), None)
    if has_superseded((history.steps[place] for place in later), answer.name):
        return
    # A message that LangGraph would refuse must not fail the later turns too.
    with suppress(ValueError, TypeError, LookupError, NotImplementedError, OverflowError):
        (message,) = convert_to_messages([given])
        item = {"role": "user", **message.model_dump(exclude_defaults=True)}
        if message.type == "human" and len(encode(item)) <= PARTIAL_TEXT_BYTES:
            answer.message = item


class Input:
    """The input of a run, and the checkpoint that it starts from."""

    def __init__(self, log: Log, value: Any, config: RunnableConfig) -> None:
        self._log, self._value, self._config = log, value, config
        self._continues = value is None or isinstance(value, Command)
        self._checkpoint = config["configurable"].get("checkpoint_id")
        self._resume = value.resume if log.thread and isinstance(value, Command) else None
        if self._resume is not None:  # `Interrupts` delivers the answers.
            has_more = value.update is not None or value.goto
            self._value = dataclasses.replace(value, resume=None) if has_more else None

    @property
    def is_taken(self) -> bool:
        """Whether the input has had its effect on the checkpoints."""
        if self._log.thread is None:
            return bool(self._log.latest)
        return self._log.has_checkpoint or (self._continues and self._log.has_writes)

    async def open_thread(self) -> None:
        """Begins or resumes the run on its actor's thread, if it has one."""
        resumes = self._continues and (self._resume is not None or not self._checkpoint)
        if self._log.thread is not None:
            self._log.take_notes(await self._log.thread.open(self._first_notes, resumes=resumes))

    def for_leg(self) -> tuple[Any, RunnableConfig]:
        """Returns the input and the config of the next leg."""
        settings = self._config["configurable"]
        if self._log.thread and (self.is_taken or self._resume is not None):
            settings = {key: each for key, each in settings.items() if key not in ADDRESS}
        return None if self.is_taken else self._value, {**self._config, "configurable": settings}

    async def _first_notes(self, thread: Thread) -> list[bytes]:
        answers = []
        if self._resume is not None:
            if self._checkpoint not in (None, thread.root.head):
                raise Refused(
                    "InvalidAnswer",
                    "only the newest checkpoint can be resumed with an answer: run the graph from "
                    "the earlier one with the input None, and answer when it interrupts again",
                )
            newest = await Checkpoints(self._log.serde, "", "", None).get(thread)
            answers = _answers(self._resume, newest)
        return [self._log.serde.pack(["begin", answers])]


def _answers(resume: Any, newest: CheckpointTuple | None) -> list[tuple[Interrupt[Any], Any]]:
    """Matches the value of ``Command(resume=…)`` with the interrupts that wait for it."""
    statuses = read_task_statuses((newest.pending_writes if newest else None) or [])
    pending = {each.id: each for status in statuses.values() for each in status.pending_interrupts}
    ids = list(resume) if isinstance(resume, dict) else []
    if ids and all(isinstance(id, str) and is_interrupt_id(id) for id in ids):
        if pending.keys() >= set(ids):
            return [(pending[id], resume[id]) for id in ids]
    elif len(pending) == 1:
        return [(each, resume) for each in pending.values()]
    if pending:
        raise Refused(
            "InvalidAnswer",
            "the answer does not say which waiting interrupt it is for: pass "
            f"`Command(resume={{id: answer}})` with ids among {', '.join(pending)}",
        )
    raise Refused(
        "InvalidAnswer",
        "no interrupt of this thread waits for an answer: it may have been answered already. After "
        "`aupdate_state`, run the graph with the input None, so that it asks again",
    )
