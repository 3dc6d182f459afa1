"""A plain agent on the official A2A SDK, on loopback, behind a layer that can inject faults."""

import asyncio
import contextlib
import json
import socket
import threading

import uvicorn
from a2a import types
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes, create_rest_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from starlette.applications import Starlette
from starlette.requests import Request

TRANSPORTS = ["JSONRPC", "HTTP+JSON"]
PATHS = {
    ":send": "SendMessage", ":cancel": "CancelTask", ":subscribe": "SubscribeToTask",
    "/tasks": "ListTasks", ".json": "card", "": "GetTask",
}  # fmt: skip


def text(words):
    return [types.Part(text=words)]


class Server(AgentExecutor):
    """`before` replaces the next requests of a method, and `after` only their responses."""

    def __init__(self, url):
        self.url = url
        self.messages, self.cancelled, self.requests = [], [], []
        self.before, self.after = {}, {}
        self.gate, self.last_gate = threading.Event(), threading.Event()
        self.last_gate.set()
        self.card = types.AgentCard(
            name="plain",
            supported_interfaces=[
                {"url": url + path, "protocol_binding": binding, "protocol_version": "1.0"}
                for path, binding in zip(["/rpc", ""], TRANSPORTS, strict=True)
            ],
            capabilities={"streaming": True},
            skills=[{"id": id} for id in ("echo", "reply", "slow", "ask", "fail", "login", "edit")],
        )
        self.handlers = []
        self.forget()

    def forget(self):
        """Begin again without messages and tasks."""
        self.messages.clear()
        self.handler = DefaultRequestHandler(self, InMemoryTaskStore(), self.card)
        self.handlers.append(self.handler)
        routes = create_agent_card_routes(self.card) + create_jsonrpc_routes(self.handler, "/rpc")
        self.app = Starlette(routes=routes + create_rest_routes(self.handler))

    def count(self, method):
        return sum(name == method for name, _ in self.requests)

    async def execute(self, context, queue):
        message, skill = context.message, context.message.metadata["skill"]
        self.messages.append(message)
        task = TaskUpdater(queue, context.task_id, context.context_id)
        if skill == "reply":
            return await queue.enqueue_event(task.new_agent_message(text(context.context_id)))
        if context.current_task is None:
            ids = {"id": context.task_id, "context_id": context.context_id}
            status = {"state": types.TaskState.TASK_STATE_WORKING}
            await queue.enqueue_event(types.Task(**ids, status=status, history=[message]))
        if skill == "fail":
            return await task.failed(task.new_agent_message(text("out of\x1b stock")))
        if skill == "login":
            return await task.requires_auth()
        await task.add_artifact(list(message.parts), message.message_id)
        if skill == "ask" and context.get_user_input() != "enough":
            return await task.requires_input(task.new_agent_message(text("What else?")))
        if skill in ("slow", "edit"):
            await opened(self.gate)
            await task.add_artifact(text("more"), message.message_id, append=skill == "slow")
            await opened(self.last_gate)
        return await task.complete()

    async def cancel(self, context, queue):
        self.cancelled.append(context.task_id)
        await TaskUpdater(queue, context.task_id, context.context_id).cancel()

    async def __call__(self, scope, receive, send):
        request = Request(scope, receive)
        body = await request.body()
        method = next(name for end, name in PATHS.items() if scope["path"].endswith(end))
        method = json.loads(body)["method"] if scope["path"] == "/rpc" else method
        self.requests.append((method, request.headers))
        unread = [{"type": "http.request", "body": body}]

        async def again():
            return unread.pop() if unread else await receive()

        async def drop(_):
            pass

        app = self.app
        if self.before.get(method):
            app = self.before[method].pop(0)
        elif self.after.get(method):
            app = self.after[method].pop(0)
            await self.app(scope, again, drop)
        await app(scope, again, send)


async def opened(gate):
    while not gate.is_set():  # noqa: ASYNC110  # Another thread sets it.
        await asyncio.sleep(0.005)


async def silence(scope, receive, send):
    while (await receive())["type"] != "http.disconnect":
        pass


@contextlib.contextmanager
def serving():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = Server(f"http://127.0.0.1:{listener.getsockname()[1]}")
        how = {"lifespan": "off", "ws": "none", "timeout_graceful_shutdown": 1}
        http = uvicorn.Server(uvicorn.Config(server, log_config=None, **how))

        async def serve():
            await http.serve([listener])
            for handler in server.handlers:
                await handler.aclose()

        thread = threading.Thread(target=asyncio.run, args=(serve(),), daemon=True)
        thread.start()
        try:
            yield server
        finally:
            http.should_exit = True
            thread.join()
