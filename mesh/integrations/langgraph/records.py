"""Serialises a graph's values for the history, and reads them strictly, as they come from peers."""

import threading
from base64 import b64decode, b64encode
from collections.abc import Iterable
from typing import Any

from langgraph.checkpoint.serde.event_hooks import SerdeEvent, register_serde_event_listener
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer

from mesh.agent import Refused
from mesh.agent.redaction import redactor

Types = Iterable[type | tuple[str, ...]]
"""Classes, or their modules and names."""


class StrictSerializer(JsonPlusSerializer):
    """A checkpoint serialiser that rebuilds only LangGraph's safe types and the given ones.

    Environment settings do not change that. LangGraph would return the fields of any other type as
    a dict, but this raises an error.
    """

    def __init__(self, types: Types = ()) -> None:
        super().__init__(allowed_msgpack_modules=list(types))

    def dump(self, values: list[Any]) -> str:
        """Encodes values for the history, as LangGraph's MessagePack in base64.

        Raises:
            Refused: A value contains a secret, or could not be decoded again.
        """
        _, packed = self.dumps_typed(values)
        if found := redactor.found_in(packed, but_inputs=True):
            raise Refused(
                "SecretInResult",
                f"the graph's state contains {found}, which a checkpoint would store on disk: "
                "keep it inside the node that uses it",
            )
        record = b64encode(packed).decode()
        self.load(record)
        return record

    def load(self, record: str) -> Any:
        """Decodes the values that `dump` encoded.

        Raises:
            Refused: A value has a type that is not allowed.
        """
        blocked: list[str] = []
        thread = threading.get_ident()

        def listen(event: SerdeEvent) -> None:
            if event["kind"].endswith("blocked") and threading.get_ident() == thread:
                blocked.append(f"{event['module']}.{event['name']}")

        stop_listening = register_serde_event_listener(listen)
        try:
            values = self.loads_typed(("msgpack", b64decode(record)))
        finally:
            stop_listening()
        if blocked:
            raise Refused(
                "UnknownType",
                f"a checkpoint holds a {blocked[0]}, which the graph's schemas do not name: if it "
                "is yours, allow it by `MeshSaver(types=[…])`",
            )
        return values
