"""Gives a message the same id each time that its node or entrypoint runs.

A message's constructor and `add_messages` draw a random id for a message that has none, and
`add_messages` merges by id. The recorded result of a task or subgraph has the ids of the caller's
first try, so a caller that ran again would get each of its own messages twice. In a durable run an
id is instead derived from the node, the tool call, the message, and how many equal ones came before
it. Unequal messages never share an id, in whatever order they are made.
"""

from typing import Any
from uuid import UUID

from langchain_core.messages import BaseMessage, BaseMessageChunk

from mesh.integrations.langgraph import patches
from mesh.integrations.langgraph.digests import digest_of, name_digest
from mesh.integrations.langgraph.history.current_node import Nodes, position
from mesh.integrations.langgraph.nodes.interrupts import INTERRUPTS
from mesh.packages.patching import Function


def wrap_message_ids() -> None:
    """Wraps the constructor of messages, and LangGraph's `add_messages`. Call this once."""
    patches.MESSAGE_INIT.apply(_init)
    patches.redirect_add_messages(_add_messages)


def _init(original: Function) -> Function:
    def init(message: BaseMessage, /, *given: Any, **named: Any) -> None:
        original(message, *given, **named)
        is_drawn = "id" not in named and (message.id or "").startswith(patches.GENERATED_ID)
        if is_drawn and not isinstance(message, BaseMessageChunk) and (nodes := _nodes()):
            # An assignment would add the id to the fields that the program has set.
            vars(message)["id"] = patches.GENERATED_ID + _next_id(message, nodes)

    return init


def _add_messages(merge: Function) -> Function:
    def add_messages(left: Any, right: Any, **how: Any) -> Any:
        if nodes := _nodes():
            left, right = _listed(left), _listed(right)
            # A subgraph that resumes counts anew in its reducers, and has its earlier messages.
            taken = {each.id for each in (*left, *right)}
            for each in (*left, *right):
                while each.id is None:
                    if (id := _next_id(each, nodes)) not in taken:
                        each.id = id
        return merge(left, right, **how)

    return add_messages


def _nodes() -> Nodes | None:
    interrupts = INTERRUPTS.get()
    return interrupts.nodes if interrupts and interrupts.nodes.is_current() else None


def _listed(given: Any) -> Any:
    return patches.as_messages(given if isinstance(given, list) else [given])


def _next_id(message: BaseMessage, nodes: Nodes) -> str:
    fields = [each for name, each in vars(message).items() if name != "id"]
    name = digest_of(["message", *position()], fields)
    return str(UUID(name_digest(name, str(nodes.count(name))), version=4))
