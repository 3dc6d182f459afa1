"""Lets a turn use its memory without waiting, until its handler first waits for something else.

A new turn comes with a snapshot of its actor's memory, if that is small. Nobody else can change the
memory while the turn holds the key, so the worker knows what the leader would answer. It gives the
handler that answer at once, and defers the step. If the handler returns without ever waiting, the
deferred steps are committed together with its result. Otherwise they are recorded as soon as it
waits, before any other step starts. See docs/design/workflows.md.

No other step starts before the deferred ones are recorded, so a crash or a cancellation that loses
them looks like one that came slightly earlier. A handler that blocks its event loop after a write
delays that write. The late result of an attempt that was given up is discarded if it has deferred
steps.
"""

import msgspec

from mesh.agent.workflow.history import Request
from mesh.definitions.limits import DEFERRED_BYTES, DEFERRED_STEPS

STEP_BYTES = 2048
"""An upper bound on the size of a step without its body."""
APPENDED_ITEMS = 64

Snapshot = dict[str, bytes | int | None]
"""For each name its encoded value, the length of its list, or None for a large value."""
_snapshot = msgspec.msgpack.Decoder(Snapshot)
_operations = msgspec.msgpack.Decoder(list[tuple[str, str, list[msgspec.Raw], int, int]])


class DeferredSteps:
    """The memory steps whose results the handler has seen, and that the leader does not have."""

    def __init__(self, snapshot: bytes) -> None:
        self._memory = _snapshot.decode(snapshot)
        self._size = 0
        self.steps: list[tuple[Request, msgspec.Raw]] = []

    def defer(self, request: Request, body: msgspec.Raw) -> msgspec.Raw | None:
        """Return the results of a memory step, or None if only the leader can know them."""
        size = self._size + len(body) + STEP_BYTES
        if size > DEFERRED_BYTES or len(self.steps) >= DEFERRED_STEPS:
            return None
        memory, appended = dict(self._memory), 0
        results: list[object] = []
        for verb, name, values, _, _ in _operations.decode(body):
            value, length = memory.get(name, b""), memory.get(name, 0)
            if verb == "get" and isinstance(value, bytes):
                results.append([msgspec.Raw(value)] if value else [])
                size += len(value)
            elif verb == "set" and not isinstance(value, int):
                memory[name] = bytes(values[0])
                results.append(None)
            elif verb == "length" and isinstance(length, int):
                results.append(length)
            elif verb == "append" and isinstance(length, int):
                memory[name], appended = length + len(values), appended + len(values)
                results.append(memory[name])
            else:
                return None
        if size > DEFERRED_BYTES or appended > APPENDED_ITEMS:
            return None
        self._memory, self._size = memory, size
        self.steps.append((request, body))
        return msgspec.Raw(msgspec.msgpack.encode(results))

    def encoded(self) -> bytes:
        """Return the steps as a workflow's report carries them."""
        steps = [
            (request.place, request.kind, request.label, body, request.fingerprint.text.encode())
            for request, body in self.steps
        ]
        return msgspec.msgpack.encode(steps) if steps else b""
