"""Delivers an A2A message, which starts a task or answers a task's question.

A message takes effect at most once, however often and through whichever gateway it is sent. For a
new task, its id gives the idempotency key. An answer needs more, because its retry can arrive when
the task has asked the next question. So the answer's id is first bound to one question, by a keyed
entry in the task's mailbox, and is then only ever applied to that question.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from a2a.types import Message, SendMessageRequest
from a2a.utils.errors import InvalidParamsError, UnsupportedOperationError

from mesh.definitions.limits import ACTOR_KEY_BYTES, RECEIPT_MESSAGE, TAG_VALUE_LIMIT
from mesh.gateway import limits
from mesh.gateway.a2a.parts import Content, Decode, content_of
from mesh.gateway.a2a.skills import CONTEXT_ID, MESSAGE_ID, Skill, allows
from mesh.gateway.a2a.tasks import (
    CONTEXT_TAG,
    MARK,
    MESSAGE_TAG,
    STREAM_TAG,
    Snapshot,
    Tasks,
    key_for,
)
from mesh.local.errors import Forbidden, RateLimited, Refused
from mesh.local.grants import Grant


async def deliver(tasks: Tasks, request: SendMessageRequest, decode: Decode) -> str:
    """Deliver a message, and return the id of its task once the effect is committed."""
    message = request.message
    if max(len(message.message_id), len(message.context_id)) > TAG_VALUE_LIMIT:
        text = f"a messageId or a contextId can have at most {TAG_VALUE_LIMIT} characters"
        raise InvalidParamsError(text)
    content = await content_of(message, decode)
    if not message.task_id:
        return await _start(tasks, await _skill_for(tasks, request), message, content)
    task = await tasks.read(message.task_id)
    if message.context_id not in ("", task.context):
        raise InvalidParamsError(f"task {task.id} belongs to another context: omit the contextId")
    await _answer(tasks, task, message, content, decode)
    return task.id


async def _skill_for(tasks: Tasks, request: SendMessageRequest) -> Skill:
    named = [it["skill"] for it in (request.message.metadata, request.metadata) if "skill" in it]
    name = named[0] if named else tasks.skills[0]
    if not isinstance(name, str) or name not in tasks.skills:
        raise InvalidParamsError(f"metadata.skill must be one of: {', '.join(tasks.skills)}")
    skill = await Skill.named(tasks.client, name)
    if not skill.is_known:
        if not tasks.grant.may_call(name):  # The peer hides such a skill, and no retry would help.
            raise Forbidden(f"this token may not call {name}: name another in metadata.skill")
        raise Refused("Unavailable", f"no peer hosts {name} now: try again later", retry_after=1)
    return skill


async def _start(tasks: Tasks, skill: Skill, message: Message, content: Content) -> str:
    inputs = skill.inputs_from(content)
    given_key = str(inputs.get(skill.key_input, ""))
    # A generated context depends only on the message, so that a retry reaches the same actor.
    context = message.context_id or given_key or key_for(tasks.grant.principal, message.message_id)
    if skill.key_input:
        key = inputs[skill.key_input] = _actor_key(tasks.grant, skill, context)
        if given_key not in ("", context, str(key)):
            raise InvalidParamsError(
                f"the input {skill.key_input} is taken from the contextId, and the message gives "
                "a different value: omit one of them"
            )
    for name, value in ((MESSAGE_ID, message.message_id), (CONTEXT_ID, context)):
        if name in skill.inputs:
            inputs.setdefault(name, value)
    tags = {**MARK, CONTEXT_TAG: context, MESSAGE_TAG: message.message_id}
    if skill.is_stream:
        tags[STREAM_TAG] = "1"
    try:
        keyed = tasks.client.options(key=key_for(context, message.message_id), tags=tags)
        with keyed.starting(skill.name, inputs) as call:
            await call.accepted()
            return call.id
    except ValueError as error:
        raise InvalidParamsError(str(error)) from None
    except Refused as refused:
        if refused.kind != "KeyConflict":
            raise
        text = "this messageId was used for another message: give each message its own id"
        raise InvalidParamsError(text) from None


def _actor_key(grant: Grant, skill: Skill, context: str) -> str | int:
    """Return the context, placed under the caller's principal unless the token names that key."""
    if allows(skill.inputs.get(skill.key_input), "string"):
        own = f"{grant.principal}/"
        # The keys under the principal are reached in only one way, so no two contexts share one.
        if context.startswith(own) or not grant.may_address(skill.actor_type, context):
            return own + (context if _is_key(own + context) else key_for(context))
        if not _is_key(context):
            text = f"{skill.name} needs a contextId of at most {ACTOR_KEY_BYTES} bytes without NUL"
            raise InvalidParamsError(text)
        return context
    if not re.fullmatch(r"-?[0-9]{1,18}", context):
        raise InvalidParamsError(f"{skill.name} needs a whole number as the contextId")
    return int(context)


def _is_key(text: str) -> bool:
    return len(text.encode()) <= ACTOR_KEY_BYTES and "\0" not in text


async def _answer(
    tasks: Tasks, task: Snapshot, message: Message, content: Content, decode: Decode
) -> None:
    key, question = key_for(message.message_id), task.question
    if (
        question
        and dict(message.metadata.items()).get("question", question["id"]) != question["id"]
    ):
        question = None
    value = await _answer_in(content, question or {}, decode)

    async def bind(target: Any) -> bool:
        """Bind the message to a question or to none, unless it is already bound otherwise."""
        try:
            await tasks.client.options(key=key).send(task.id, RECEIPT_MESSAGE, target)
        except Refused as refused:
            if refused.kind == "KeyConflict":
                return False
            if refused.kind == "Ended":
                text = f"task {task.id} has ended: omit the taskId to start another in its context"
                raise UnsupportedOperationError(text) from None
            raise
        return True

    if question and await bind([question["id"], question["asked"]]):
        answer = {"id": question["id"], "value": value, "key": key}
        await _at_rate(partial(tasks.client.ask, "answer", answer))
    elif await _at_rate(partial(bind, None)):
        raise UnsupportedOperationError(
            f"task {task.id} was not waiting for this message: read the task, and answer with a "
            "new messageId if it requires input"
        )


async def _at_rate(write: Callable[[], Awaitable[Any]]) -> Any:
    """Make an answer's second write, or else tell the caller to wait long enough for both.

    A caller that waited only for one would spend it on the binding again, and never get further.
    """
    try:
        return await write()
    except RateLimited as refused:
        if refused.outcome_unknown or (wait_s := refused.retry_after) is None:
            raise
    if wait_s > limits.PATIENCE_S:
        both_s = 2 * wait_s
        text = f"an answer counts twice towards the token's rate: try again in {both_s:.0f} s"
        raise RateLimited(text, retry_after=both_s)
    await asyncio.sleep(wait_s)
    return await write()


async def _answer_in(content: Content, question: dict[str, Any], decode: Decode) -> Any:
    values = [*content.data, *content.files, *([content.text] if content.texts else [])]
    if len(values) != 1:
        raise InvalidParamsError("an answer is either text, or one data part, or one file")
    if content.texts and not allows(question.get("schema"), "string"):
        word = content.text.strip().lower()
        if allows(question["schema"], "boolean") and word in ("yes", "no"):
            return word == "yes"
        try:
            return await decode(content.text.encode())
        except Refused as refused:
            if refused.retry_after is not None:
                raise
    return values[0]
