"""Requests through the public client, each recorded with what the client was told.

Every request has a connection of its own, which is closed after the reply. A client that stayed
open would submit its task again after a failure, and so hide a loss.
"""

import contextlib
import itertools
import time
from collections.abc import Callable, Iterator
from typing import Any

from mesh import Client, Edits, MeshError, Refused, TaskFailed
from mesh.client import Outcome
from tests.verification.torture.agents import COUNTS, NOTES, TOPIC
from tests.verification.torture.history import Operation, Recorder, Request
from tests.verification.torture.host import Host

ERRORS = (MeshError, TimeoutError)
"""What the client says that it raises."""
AWAIT_S = 5.0
BRIEF_S = 3.0


class Clients:
    """Sends requests. Each method returns its record, or None if it could not even connect."""

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self._numbers = itertools.count(1)

    def submit(
        self, hosts: list[Host], operation: Operation, skill: str, inputs: dict, options: dict
    ) -> Request | None:
        """Submits at the first of the hosts that answers. An awaited task is awaited to its end."""
        value, handle = inputs.get("value", ""), None
        with _connected(hosts) as client:
            if client is None:
                return None
            with self._recorded(operation, "submit", client, value) as request:
                view = client.options(awaited=operation.awaited, **options)
                handle = view.submit(skill, operation=operation.name, **inputs)
                request.task, request.copies = handle.id, handle.copies
            if operation.awaited and handle is not None:
                with self._recorded(operation, "await", client) as end:
                    _copy_outcome(handle.outcome(), end)
            return request

    def read(self, host: Host, operation: Operation, task: str) -> Request | None:
        def look_up(client: Client, request: Request) -> None:
            view = client.task(task)
            request.state, request.result = view["state"], view["result"]
            request.copies = view["copies"] or 0
            if view["error"]:
                request.error, request.message = view["error"]["kind"], view["error"]["message"]

        return self._send(host, operation, "read", "", look_up)

    def wait(self, host: Host, operation: Operation, task: str) -> Request | None:
        def wait_for_end(client: Client, request: Request) -> None:
            _copy_outcome(client.handle(task).outcome(AWAIT_S), request)

        return self._send(host, operation, "await", "", wait_for_end)

    def send(
        self, host: Host, operation: Operation, task: str, value: str, keyed: bool
    ) -> Request | None:
        def deliver(client: Client, _: Request) -> None:
            (client.options(key=value) if keyed else client).send(task, "mail", value)

        return self._send(host, operation, "send", value, deliver)

    def answer(self, host: Host, operation: Operation, question: str, value: str) -> Request | None:
        return self._send(
            host, operation, "answer", value, lambda client, _: client.answer(question, value)
        )

    def publish(self, host: Host, operation: Operation, name: str, key: str) -> Request | None:
        def append(client: Client, request: Request) -> None:
            data = {"name": name, "key": key}
            request.result = client.publish(TOPIC, data, key=key, id=name)["offset"]

        return self._send(host, operation, "publish", name, append)

    def write(self, host: Host, operation: Operation, name: str, durable: bool) -> Request | None:
        """Changes the operation's note or counter, as the first word of the name says."""

        def change(client: Client, request: Request) -> None:
            kind, key = name.partition("-")[0], NOTES + operation.name
            request.result = client.board.get(key, {}).get("name")
            if kind == "raise":
                edits = Edits().increment(COUNTS + operation.name)
            elif kind == "delete":
                edits = Edits().delete(key)
            else:
                ttl = BRIEF_S if kind == "brief" else None
                edits = Edits().put(key, {"name": name, "kind": kind}, ttl=ttl)
            client.board.write(edits, durable=durable)

        return self._send(host, operation, "write", name, change)

    def read_board(self, host: Host) -> dict[str, str | float] | None:
        """The names of the notes and the levels of the counters, if this peer answers."""
        with _connected([host]) as client, contextlib.suppress(*ERRORS):
            if client is not None:
                notes = {each.key: each.value["name"] for each in client.board.ls(NOTES)}
                return notes | {each.key: each.value for each in client.board.ls(COUNTS)}
        return None

    def find_question(self, host: Host, operation: Operation) -> str | None:
        """The id of the operation's question, if this peer lists it as open."""
        with _connected([host]) as client, contextlib.suppress(*ERRORS):
            for row in client.questions() if client else ():
                if row["question"] == operation.name:
                    return row["id"]
        return None

    def _send(
        self,
        host: Host,
        operation: Operation,
        action: str,
        value: str,
        perform: Callable[[Client, Request], Any],
    ) -> Request | None:
        with _connected([host]) as client:
            if client is None:
                return None
            with self._recorded(operation, action, client, value) as request:
                perform(client, request)
            return request

    @contextlib.contextmanager
    def _recorded(
        self, operation: Operation, action: str, client: Client, value: str = ""
    ) -> Iterator[Request]:
        number = next(self._numbers)
        request = Request(number, operation.name, action, client.home, time.time(), value=value)
        if action not in ("read", "await"):
            self._recorder.write(request)
        try:
            yield request
            request.outcome = "ok"
        except ERRORS as error:
            request.error = getattr(error, "kind", type(error).__name__)
            request.message = str(error)[:300]
            if isinstance(error, Refused) and not error.outcome_unknown:
                request.outcome = "refused"
        request.replied, request.host = time.time(), client.home or request.host
        self._recorder.write(request)


@contextlib.contextmanager
def _connected(hosts: list[Host]) -> Iterator[Client | None]:
    try:
        client = Client(address=[host.socket for host in hosts])
    except ERRORS:
        client = None
    with client or contextlib.nullcontext():
        yield client


def _copy_outcome(outcome: Outcome, request: Request) -> None:
    if isinstance(outcome.error, Refused):
        raise outcome.error
    request.state, request.result = outcome.state, outcome.value
    if isinstance(outcome.error, TaskFailed):
        request.error, request.message = outcome.error.kind, outcome.error.message
