"""A framework's units of work (model requests, tool calls) as steps of the running workflow.

A run of a framework takes one numbered place of the handler. Below it each unit has a lane that
goes by name (`mesh.agent.places`), so the order in which the framework's tasks start is of no
account. A unit's end is step 0 of its lane. What the unit asks of the context stands in the same
lane, and no other step moves when a replay skips it.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from threading import get_ident
from typing import Any

import anyio

from mesh.agent import Cancelled, Context, Refused, WorkflowChanged, current_context
from mesh.agent.functions import BACKOFF, RETRIES, noted_value
from mesh.agent.journal import Journal
from mesh.agent.notes import DONE, LABEL_LIMIT, NOTE, Noted
from mesh.agent.places import LANE, STEP, Branch, below
from mesh.agent.signature import returned_by
from mesh.agent.steps import journal_of
from mesh.integrations.durable.failures import error_of, is_transient, noted_error
from mesh.local.values import decode_value

Body = Callable[[], Awaitable[Any]]

_write_plain, _ = returned_by(lambda: None)


def in_workflow() -> bool:
    """Whether steps can be kept here: not in a thread, which may run a loop of its own."""
    journal = journal_of(current_context())
    return journal is not None and journal.thread == get_ident()


def in_run() -> bool:
    """Whether steps can be kept here, and this is within a run of a framework."""
    return LANE.get() is not None and in_workflow()


def workflow() -> tuple[Context, Journal]:
    """The running workflow.

    Raises:
        Refused: there is none, or this is within one of its steps or threads.
    """
    ctx = current_context()
    journal = journal_of(ctx)
    if ctx is None or journal is None or not in_workflow():
        raise Refused(
            "NoWorkflow",
            "a durable run needs a workflow to keep its steps: give the graph or agent to "
            "`agent.add`, or run it in an `@agent.workflow`, outside of `ctx.step`",
        )
    return ctx, journal


@contextmanager
def run(name: str, prompt: str = "") -> Iterator[Branch]:
    """A run of a framework. One within another goes by its name and prompt.

    Raises:
        Refused: another step of the same branch is under way.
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
    """Steps within it are counted apart from those beside it."""
    _, journal = workflow()
    own = journal.branch.lane(name)
    with journal.in_lane(lambda: own):
        yield own


async def kept(label: str, identity: str, body: Body, *, keeps_errors: bool = True) -> Any:
    """The plain value of a unit: from record, or else `body` runs and its end is kept.

    Args:
        label: what the step is called.
        identity: tells it from units of the same label that may run beside it.
        body: does the work.
        keeps_errors: whether each replay raises its error again; else it runs again.
    """
    _, journal = workflow()
    with lane(f"{label}/{identity}") as own:
        place, label = f"{own.place}0", label[-LABEL_LIMIT:]
        raised: Exception | None = None
        step = journal.recorded(place, NOTE, label)
        if step is not None:
            await journal.answered(place)
        else:
            try:
                noted = noted_plain(await body())
            except Exception as error:
                if not keeps_errors or isinstance(error, Cancelled | WorkflowChanged):
                    raise
                raised, noted = error, noted_error(error)
            step = await journal.keep(place, NOTE, label, noted.body())
    if step.state == DONE:
        return decode_value(step.value)
    recorded = error_of(step)
    if raised is not None and type(raised) is type(recorded):
        raise raised
    raise recorded from raised


async def kept_request(label: str, identity: str, send: Body, retries: int = RETRIES) -> Any:
    """As `kept`, for a request to a model: it is sent again after an error that may pass."""

    async def body() -> Any:
        reset = STEP.set(f"{workflow()[1].branch.place}0")
        try:
            for failures in range(1, retries + 1):
                try:
                    return await send()
                except Exception as error:
                    if not is_transient(error):
                        raise
                await anyio.sleep(BACKOFF.pause(failures))
            return await send()
        finally:
            STEP.reset(reset)

    return await kept(label, identity, body)


def noted_plain(value: Any) -> Noted:
    """A plain value as the end of a step; a failure where it is too large or holds a secret."""
    return noted_value(value, _write_plain)
