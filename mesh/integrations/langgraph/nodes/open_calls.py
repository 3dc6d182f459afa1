"""Gives a result to the tool calls that an earlier turn left unanswered, in what a model is sent.

Providers refuse a conversation that goes on after such a call, so one stopped turn would make all
later turns fail. The thread's state is not changed, because only the graph knows its shape.
"""

from collections.abc import Sequence
from itertools import pairwise

from langchain_core.messages import AIMessage, BaseMessage, ToolMessage, convert_to_messages

from mesh.integrations.durable.conversations import INTERRUPTED, NOT_STARTED
from mesh.integrations.langgraph import patches
from mesh.integrations.langgraph.history.log import LOG


def with_calls_closed(messages: Sequence[BaseMessage]) -> Sequence[BaseMessage]:
    """Adds the missing results, if a graph is running on an actor's thread."""
    if (log := LOG.get()) is None or log.thread is None:
        return messages
    closed = convert_to_messages(messages)
    answers = [at for at, each in enumerate(closed) if isinstance(each, AIMessage)]
    for start, end in reversed([*pairwise([*answers, len(closed)])]):
        at = start + 1
        while at < end and isinstance(closed[at], ToolMessage):
            at += 1
        if at < len(closed):  # Calls at the very end may still get their results.
            closed[at:at] = _missing_results(*closed[start:end])
    return closed if len(closed) > len(messages) else messages


def wrap_history_check() -> None:
    """Lets `create_react_agent` accept the calls that will be closed. Call this once."""
    patches.HISTORY_CHECK.apply(lambda check: lambda messages: check(with_calls_closed(messages)))


def _missing_results(answer: BaseMessage, *following: BaseMessage) -> list[ToolMessage]:
    assert isinstance(answer, AIMessage)
    answered = {each.tool_call_id for each in following if isinstance(each, ToolMessage)}
    calls = [(each["id"], each["name"], INTERRUPTED) for each in answer.tool_calls]
    calls += [(each["id"], each["name"] or "", NOT_STARTED) for each in answer.invalid_tool_calls]
    return [
        ToolMessage(text, tool_call_id=id, name=name, status="error")
        for id, name, text in calls
        if id and id not in answered
    ]
