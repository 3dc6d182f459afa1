"""Records a framework's units of work (model requests and tool calls) as workflow steps.

A framework's run takes one numbered position in the handler. Below that position, each unit has a
lane, which is a sequence of steps that is identified by name (`mesh.agent.places`). The order in
which the framework starts its tasks therefore does not matter. A unit's outcome is step 0 of its
lane. The unit's own context calls are in the same lane, so no other step changes its position when
a replay skips the unit.
"""

import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from threading import get_ident
from typing import Any

from anyio import sleep

from mesh.agent import Cancelled, Context, Refused, WorkflowChanged, current_context
from mesh.agent.functions import BACKOFF, RETRIES, noted_value
from mesh.agent.journal import Journal
from mesh.agent.notes import DONE, LABEL_LIMIT, NOTE, Noted
from mesh.agent.places import LANE, STEP, Branch, below
from mesh.agent.signature import returned_by
from mesh.agent.steps import journal_of
from mesh.integrations.durable.answers import current_answers
from mesh.integrations.durable.clients import retry_after
from mesh.integrations.durable.failures import error_of, is_transient, marked, noted_error
from mesh.local.messages import KeptStep
from mesh.local.values import decode_value

Body = Callable[[], Awaitable[Any]]
RETRY_AFTER_LIMIT_S = 300
"""If a provider asks for a longer wait than this, the request fails instead of waiting."""

_write_plain = returned_by(lambda: None).write


def in_workflow() -> bool:
    """Returns whether the calling code can record workflow steps.

    Code in another thread cannot, even if that thread runs its own event loop.
    """
    journal = journal_of(current_context())
    return journal is not None and journal.thread == get_ident()


def in_run() -> bool:
    """Returns whether the calling code can record steps and is inside a framework's run."""
    return LANE.get() is not None and in_workflow()


def workflow() -> tuple[Context, Journal]:
    """Returns the context and the step journal of the running workflow.

    Raises:
        Refused: No workflow is running, or the caller is inside one of its steps or threads.
    """
    ctx = current_context()
    journal = journal_of(ctx)
    if ctx is None or journal is None or not in_workflow():
        raise Refused(
            "NoWorkflow",
            "a durable run needs a workflow to record its steps: pass the graph or agent to "
            "`agent.add`, or run it in an `@agent.workflow`, outside of `ctx.step`",
        )
    return ctx, journal


@contextmanager
def run(name: str, prompt: str = "") -> Iterator[Branch]:
    """Opens the sequence of steps (the lane) of a framework's run, for a ``with`` block.

    A run inside another run is identified by its name and prompt.

    Raises:
        Refused: Another step of the same branch is in progress.
    """
    if in_run():
        with lane(f"{name}/{prompt}") as inner:
            yield inner
        return
    _, journal = workflow()
    with journal.step(f"the run of {name}") as place:
        own = below(place)
        with journal.in_lane(lambda: own):
            yield own


@contextmanager
def lane(name: str) -> Iterator[Branch]:
    """Numbers the steps inside a ``with`` block separately from those of concurrent code."""
    _, journal = workflow()
    own = journal.branch.lane(name)
    with journal.in_lane(lambda: own):
        yield own


async def kept(label: str, identity: str, body: Body, *, keeps_errors: bool = True) -> Any:
    """Returns the recorded result of a unit of work, or else runs `body` and records its outcome.

    Args:
        label: The step's name.
        identity: Text that distinguishes the unit from concurrent units with the same label.
        body: The async function that does the work.
        keeps_errors: Whether an error is recorded, so that every replay raises it again. Otherwise
            a replay runs the failed unit again.
    """
    own = workflow()[1].branch.lane(f"{label}/{identity}")
    return _value_of(*await _ended(own, label, body, keeps_errors=keeps_errors))


async def kept_request(
    label: str, identity: str, send: Body, *, details: str = "", retries: int = RETRIES
) -> Any:
    """Returns the recorded answer to a model request, or else sends the request and records it.

    If the recorded answer was rejected, the request is sent again.

    Args:
        label: The step's name.
        identity: Text that distinguishes the request from concurrent ones with the same label.
        send: The async function that sends the request once.
        details: Text that distinguishes requests with the same identity. A record without details
            also matches, because stored runs have such records.
        retries: How often the request is retried after a transient error.
    """
    _, journal = workflow()
    branch, answers = journal.branch, current_answers()

    def next_lane(name: str) -> Branch:
        while (own := branch.lane(name)).place in answers.rejected:
            pass
        return own

    own = next_lane(f"{label}/{identity}")
    if details and _recorded(own, label) is None:
        own = next_lane(f"{label}/{identity}/{details}")
    step, raised = answers.received.get(own.place), None
    if step is None:
        step, raised = await _ended(own, label, partial(_sent, send, retries), keeps_errors=True)
        answers.received[own.place] = step
    answers.add(branch, own.place)
    return _value_of(step, raised)


def _recorded(own: Branch, label: str) -> KeptStep | None:
    return workflow()[1].recorded(f"{own.place}0", NOTE, label[-LABEL_LIMIT:])


async def _ended(
    own: Branch, label: str, body: Body, *, keeps_errors: bool
) -> tuple[KeptStep, Exception | None]:
    """The step that ends a unit, and the error if `body` raised one just now."""
    _, journal = workflow()
    with journal.in_lane(lambda: own):
        if step := _recorded(own, label):
            await journal.answered(step.place)
            return step, None
        await journal.until_new_work()
        raised: Exception | None = None
        try:
            noted = noted_plain(await body())
        except Exception as error:
            if not keeps_errors or isinstance(error, Cancelled | WorkflowChanged):
                raise
            raised, noted = error, noted_error(error)
        return await journal.keep(f"{own.place}0", NOTE, label[-LABEL_LIMIT:], noted.body()), raised


def _value_of(step: KeptStep, raised: Exception | None) -> Any:
    if step.state == DONE:
        return decode_value(step.value)
    recorded = error_of(step)
    if raised is None:
        raise recorded
    if type(raised) is type(recorded):
        raise marked(raised, step.place)
    raise recorded from raised


async def _sent(send: Body, retries: int) -> Any:
    reset = STEP.set(f"{workflow()[1].branch.place}0")
    try:
        for failures in range(1, retries + 1):
            try:
                return await send()
            except Exception as error:
                asked_s = retry_after(error) if is_transient(error) else math.inf
                if asked_s > RETRY_AFTER_LIMIT_S:
                    raise
            await sleep(max(asked_s, BACKOFF.pause(failures)))
        return await send()
    finally:
        STEP.reset(reset)


def noted_plain(value: Any) -> Noted:
    """Encodes a value as a step's outcome: a failure if it is too large or has a secret."""
    return noted_value(value, _write_plain)
