"""What a skill's schema means for A2A: which inputs take a message's text, files and ids."""

from typing import Any, Self

from a2a.utils.errors import ContentTypeNotSupportedError, InvalidParamsError

from mesh.client import AsyncClient
from mesh.gateway.a2a.parts import JSON, TEXT, Content

FILES, MESSAGE_ID, CONTEXT_ID = "files", "message_id", "context_id"
"""The inputs that the gateway fills in, if a skill has them."""


def allows(schema: Any, kind: str) -> bool:
    """Return whether a schema names this JSON type, or says nothing about the type."""
    match schema:
        case {"type": str(one)}:
            return one == kind
        case {"type": list(kinds)}:
            return kind in kinds
        case {"anyOf": list(choices)} | {"oneOf": list(choices)}:
            return any(allows(each, kind) for each in choices)
        case {"$ref": _}:
            return False
    return True


class Skill:
    """The highest hosted version of a skill.

    Attributes:
        is_known: Whether the peer has its schema.
        is_stream: Whether its handler is a generator.
        actor_type: The type of its actor, or "" if it has none.
        key_input: The input that is its actor's key, or "".
    """

    def __init__(self, described: dict[str, Any]) -> None:
        """Take a peer's answer to the command ``skill``."""
        schema = described["input_schema"]
        self.name: str = described["skill"]
        self.description: str = described["description"]
        self.is_known = schema is not None
        self.input_schema = dict(schema) if isinstance(schema, dict) else {}
        self.output_schema = described["output_schema"]
        self.inputs: dict[str, Any] = self.input_schema.get("properties", {})
        options = self.input_schema.pop("x-mesh", {})
        self.is_stream = bool(options.get("stream"))
        self.actor_type: str = options.get("actor", {}).get("type", "")
        self.key_input: str = options.get("actor", {}).get("key", "")

    @classmethod
    async def named(cls, client: AsyncClient, name: str) -> Self:
        """Look a skill up at the client's peer."""
        return cls(await client.ask("skill", {"skill": name}))

    @property
    def input_modes(self) -> list[str]:
        """The media types that it accepts."""
        text = [TEXT] if self._text_input({}) else []
        return [*text, JSON, *(["*/*"] if FILES in self.inputs else [])]

    @property
    def data_schema(self) -> dict[str, Any]:
        """The schema of its data part, which need not have the inputs that the gateway fills in."""
        filled = (self.key_input, MESSAGE_ID, CONTEXT_ID)
        required = [name for name in self.input_schema.get("required", ()) if name not in filled]
        return {**self.input_schema, "required": required}

    def inputs_from(self, content: Content) -> dict[str, Any]:
        """Return the inputs that a message's parts give. No part is ever dropped.

        Raises:
            InvalidParamsError, ContentTypeNotSupportedError: No input can take one of the parts.
        """
        inputs: dict[str, Any] = {}
        if content.files:
            if FILES not in self.inputs:
                raise ContentTypeNotSupportedError(f"{self.name} takes no files: send text or data")
            inputs[FILES] = content.files
        for data in content.data:
            if not isinstance(data, dict) or data.keys() & inputs.keys():
                text = "a data part must be an object of inputs, and no input may be given twice"
                raise InvalidParamsError(text)
            inputs |= data
        if content.texts:
            if not (name := self._text_input(inputs)):
                raise ContentTypeNotSupportedError(
                    f"{self.name} has no single input that could take the text: send only a data "
                    f"part, with its inputs ({', '.join(self.inputs) or 'it has none'})"
                )
            inputs[name] = content.text
        return inputs

    def _text_input(self, given: dict[str, Any]) -> str:
        taken = {*given, self.key_input, FILES, MESSAGE_ID, CONTEXT_ID}
        free = [
            n for n, schema in self.inputs.items() if n not in taken and allows(schema, "string")
        ]
        required = [name for name in free if name in self.input_schema.get("required", ())]
        choices = required or free
        return choices[0] if len(choices) == 1 else "text" if "text" in choices else ""
