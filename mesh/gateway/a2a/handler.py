"""The operations of A2A, which the SDK's JSON-RPC and HTTP+JSON routes call."""

import contextlib
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Any, NoReturn

from a2a import types
from a2a.server.context import ServerCallContext
from a2a.server.events import Event
from a2a.server.request_handlers.request_handler import RequestHandler, validate_request_params
from a2a.utils import errors
from a2a.utils.task import validate_history_length

from mesh.gateway import limits
from mesh.gateway.a2a.card import callers_card
from mesh.gateway.a2a.exchange import Exchange, exchange_of
from mesh.gateway.a2a.following import Follower
from mesh.gateway.a2a.listing import list_tasks
from mesh.gateway.a2a.messages import deliver
from mesh.gateway.a2a.parts import message_in

ANY_STATUS = (None, "", 0, "0", "TASK_STATE_UNSPECIFIED")
NO_PUSH = "this agent sends no push notifications: subscribe to the task, or poll it"


class MeshHandler(RequestHandler):
    """Answers every request from the mesh, through the caller's client. It has no state."""

    @validate_request_params
    async def on_message_send(
        self, params: types.SendMessageRequest, context: ServerCallContext
    ) -> types.Task | types.Message:
        """Deliver a message, and by default wait until its task ends or requires input."""
        length = _history_length(params.configuration)
        async with _answering(context) as exchange:
            follower = await _delivered(exchange, params)
            if params.configuration.return_immediately:
                return await follower.current(length)
        with exchange.translating():
            await follower.wait()
            # Other replies keep the parts apart, because they are the result of a mesh's call.
            task = await follower.current(length, joins_texts=True)
        is_reply = follower.values and not (params.message.task_id or follower.task.is_stream)
        is_whole = not follower.task.row["incomplete"]  # Only a task's status can show a gap.
        if is_reply and is_whole and (reply := message_in(follower.values[0])):
            reply.message_id = reply.message_id or f"{task.id}-reply"
            reply.context_id, reply.task_id = task.context_id, task.id
            return reply
        return task

    @validate_request_params
    async def on_message_send_stream(
        self, params: types.SendMessageRequest, context: ServerCallContext
    ) -> AsyncGenerator[Event]:
        """Deliver a message, and stream its task until that ends or requires input."""
        length = _history_length(params.configuration)
        async with _answering(context) as exchange:
            exchange.caller.count_stream()
            follower = await _delivered(exchange, params)
            task = await follower.current(length)
        yield task
        with exchange.translating():
            async for update in exchange.closing(follower.updates(until_question=True)):
                yield update

    @validate_request_params
    async def on_subscribe_to_task(
        self, params: types.SubscribeToTaskRequest, context: ServerCallContext
    ) -> AsyncGenerator[Event]:
        """Stream a task as it is now, and then its changes until it ends."""
        async with _answering(context) as exchange:
            exchange.caller.count_stream()
            follower = await _found(exchange, params.id)
            if follower.task.has_ended:
                raise errors.UnsupportedOperationError(f"task {params.id} has ended: use GetTask")
            task = await follower.current(None)
        yield task
        with exchange.translating():
            async for update in exchange.closing(follower.updates(until_question=False)):
                yield update

    @validate_request_params
    async def on_get_task(
        self, params: types.GetTaskRequest, context: ServerCallContext
    ) -> types.Task:
        """Return a task with all that it has produced so far."""
        async with _answering(context) as exchange:
            follower = await _found(exchange, params.id)
            return await follower.current(_history_length(params))

    async def on_list_tasks(
        self, params: types.ListTasksRequest, context: ServerCallContext
    ) -> types.ListTasksResponse:
        """Return a page of the caller's tasks."""
        validate_history_length(params)
        async with _answering(context) as exchange:
            # The SDK drops a state that it does not know, which would list all tasks.
            if not params.status and exchange.parameter("status") not in ANY_STATUS:
                raise errors.InvalidParamsError("status must be a state such as TASK_STATE_WORKING")
            return await list_tasks(exchange.tasks, params)

    @validate_request_params
    async def on_cancel_task(
        self, params: types.CancelTaskRequest, context: ServerCallContext
    ) -> types.Task:
        """Cancel a task. It stays ``working`` while its undo steps run, and a repeat succeeds."""
        async with _answering(context) as exchange:
            await exchange.tasks.read(params.id)
            exchange.may_have_acted = True
            await exchange.tasks.client.cancel(params.id, "cancelled by an A2A client")
            follower = await _found(exchange, params.id)
            if follower.task.has_ended and follower.task.row["state"] != "cancelled":
                raise errors.TaskNotCancelableError(f"task {params.id} has already ended")
            return await follower.current(None)

    async def on_get_extended_agent_card(
        self, params: types.GetExtendedAgentCardRequest, context: ServerCallContext
    ) -> types.AgentCard:
        """Return the card as the caller may see it."""
        async with _answering(context) as exchange:
            return await callers_card(exchange.caller)

    async def _refuse_push(self, params: Any, context: ServerCallContext) -> NoReturn:
        raise errors.PushNotificationNotSupportedError(NO_PUSH)

    on_create_task_push_notification_config = _refuse_push
    on_get_task_push_notification_config = _refuse_push
    on_list_task_push_notification_configs = _refuse_push
    on_delete_task_push_notification_config = _refuse_push


@contextlib.asynccontextmanager
async def _answering(context: ServerCallContext) -> AsyncIterator[Exchange]:
    exchange = exchange_of(context)
    with exchange.translating():
        async with exchange.caller.client.timeout(limits.ANSWER_S):
            yield exchange


async def _found(exchange: Exchange, task: str) -> Follower:
    return Follower(exchange.tasks, await exchange.tasks.read(task))


async def _delivered(exchange: Exchange, request: types.SendMessageRequest) -> Follower:
    if request.configuration.HasField("task_push_notification_config"):
        raise errors.PushNotificationNotSupportedError(NO_PUSH)
    exchange.may_have_acted = True
    exchange.delivered_to = await deliver(exchange.tasks, request, exchange.caller.decode)
    return await _found(exchange, exchange.delivered_to)


def _history_length(wanted: types.SendMessageConfiguration | types.GetTaskRequest) -> int | None:
    validate_history_length(wanted)
    return wanted.history_length if wanted.HasField("history_length") else None
