"""The task service between one connection and a core that the test plays."""

from typing import Any

import msgspec

from mesh.local.ipc.value_encoding import encode_value
from mesh.local.messages import Keep, LocalMessage, Recall, Submit
from mesh.runtime.local_server.connection import InsideLink
from mesh.runtime.local_server.tasks.tasks import TaskService
from protocols.errors import Refused as RefusedCommand
from protocols.tasks import events
from protocols.tasks.ids import partition_of
from protocols.tasks.messages import NIL

BOSS = b"a" * 32
ONE = encode_value(1)


class Service:
    """A service between one connection and a core that is played by hand."""

    def __init__(self) -> None:
        self.given: list[Any] = []
        self.heard: list[Any] = []
        self.refusal: RefusedCommand | None = None
        self.link = InsideLink(self.heard.append)
        self.tasks = TaskService(
            self, {"anna": BOSS}.get, lambda peer: "anna", user_of=lambda link: "ann", hints=self
        )
        self.hints = ["aaa", "bbb"]

    def hint(self, n: int) -> str:
        return self.hints[n % len(self.hints)]

    def batch_hint(self, n: int) -> str:
        return f"batch{n}"

    def partition_of(self, task: str) -> int:
        return partition_of(task, 2)

    def local_hint(self) -> str:
        return "local"

    def submit(self, command: msgspec.Struct) -> None:
        self.given.append(command)
        if self.refusal is not None:
            raise self.refusal

    def flush(self) -> None:
        """Nothing waits here."""

    def wants(self, message: LocalMessage) -> Any:
        """The connection says something; gives the command that follows."""
        take = {Submit: self.tasks.submit, Keep: self.tasks.keep, Recall: self.tasks.recall}
        take[type(message)](self.link, message)
        return self.given[-1]


def settled(task: str, value: msgspec.Raw = ONE) -> events.Settled:
    return events.Settled(task, "done", value, "", "", 1, False, b"", -1, 5)


def view(task: str) -> events.TaskView:
    fields = dict.fromkeys(
        ("state", "skill", "version", "space", "principal", "key", "strategy", "parent",
         "traceparent", "error_kind", "error_message"), "",
    )  # fmt: skip
    return events.TaskView(
        task, **fields, leader=BOSS, accepted_wall_ns=0, settled_wall_ns=0, value=NIL,
        attempts=0, incomplete=False, producer=b"", history=(),
    )  # fmt: skip
