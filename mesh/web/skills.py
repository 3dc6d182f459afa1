"""A skill's schemas, from which the web UI derives its forms, its chats and its masking."""

from typing import Any

import msgspec

from mesh.local.values.sensitive import is_marked
from mesh.local.wording.skills import terms_of
from mesh.runtime.local_server.views.step_masks import masked
from mesh.web.fields import Field, fields_of
from mesh.web.wording import as_json, literal, whole

MESSAGE_INPUTS = ("text", "message", "prompt", "question", "input", "query")
"""The usual names of the input that holds what a person says, in order of preference."""


class Skill(msgspec.Struct):
    """A skill with its schemas. If no peer knows them any more, they are None and all is masked."""

    skill: str
    version: str
    input_schema: Any = None
    output_schema: Any = None
    description: str = ""

    @property
    def streams(self) -> bool:
        """Whether the skill's handler yields its result in parts."""
        return bool(terms_of(self.input_schema).get("stream"))

    @property
    def has_secrets(self) -> bool:
        """Whether the skill's input or result may have a sensitive part."""
        schemas = [self.input_schema, self.output_schema]
        return None in schemas or is_marked(msgspec.json.encode(schemas).decode())

    @property
    def actor(self) -> dict[str, Any]:
        """The ``type`` of the skill's actor and the name of its ``key`` input, or an empty dict."""
        return terms_of(self.input_schema).get("actor") or {}

    @property
    def has_numeric_key(self) -> bool:
        """Whether the key of the skill's actor must be given as a number."""
        return any(it.name == self.actor.get("key") and it.kind == "number" for it in self.fields())

    @property
    def message_input(self) -> str:
        """The input that takes a chat's messages, or "" if one cannot chat with this skill."""
        texts = [it for it in self.fields() if it.kind == "text"]
        free = {it.name: it for it in texts if it.name and it.name != self.actor.get("key")}
        names = [name for name in MESSAGE_INPUTS if name in free]
        required = [name for name, it in free.items() if it.is_required and not it.is_sensitive]
        if self.streams and len(required) == 1:
            names += required
        return names[0] if names and not self.actor.get("query") else ""

    def fields(self, inputs: Any = None) -> list[Field]:
        """Return the fields of a form for the skill's inputs, filled in with `inputs`."""
        return fields_of(self.input_schema, "Inputs", inputs or {}, may_be_masked=bool(inputs))

    def blank_fields(self) -> list[Field]:
        """Return fields that must all be filled in, in place of inputs that are not known."""
        return [
            msgspec.structs.replace(it, text="", given=msgspec.UNSET, is_required=True)
            for it in self.fields()
        ]

    def actor_key(self, typed: str) -> str:
        """Return the key of the actor that gets a call with this key: 007 is the number 7."""
        is_number = self.has_numeric_key and typed.removeprefix("-").isdecimal()
        return str(int(typed)) if is_number else typed

    def shown(self, value: Any, *, is_input: bool = False) -> Any:
        """Return a result or an input with its sensitive parts masked."""
        schema = self.input_schema if is_input else self.output_schema
        return masked(value, None if schema is None else msgspec.json.encode(schema))

    def worded(self, result: Any) -> str:
        """Like `text_of`, but shorten a long result, and say how much is left out."""
        shown = self.shown(result)
        return whole(literal(shown) if isinstance(shown, str) else self.text_of(result))

    def text_of(self, result: Any) -> str:
        """Returns a result, or the parts of a stream so far, as masked text."""
        shown = self.shown(result)
        are_parts = self.streams and isinstance(shown, list)
        are_words = are_parts and all(isinstance(part, str) for part in shown)
        return "".join(shown) if are_words or isinstance(shown, str) else as_json(shown)
