"""Pydantic's models and secrets, and paths, as types of inputs and results.

Models are recognised by their methods, so pydantic is not imported. These are the hooks that
msgspec asks about types which it does not know itself.
"""

import json
import typing
from collections.abc import Iterator
from pathlib import PurePath
from typing import Any

from mesh.definitions.typed_values import plain_value
from mesh.local.record_fields import is_secret
from mesh.local.values.sensitive import KEY, USABLE, Sensitive, is_marked
from mesh.local.values.shapes import accepted_keys, renamed_keys

MARKED = "Field(json_schema_extra={'sensitive': True})"
_WRONG_TYPE = ("_type", "is_instance_of")
"""The suffixes of the error types that a strict model raises for plain values."""


def model_schema(kind: Any) -> dict[str, Any]:
    """Return a model's JSON Schema, with its definitions in its own ``$defs`` (see `lifted`).

    Raises:
        TypeError: The type is not a model, or a field is marked as sensitive in a way that pydantic
            leaves out of the schema.
    """
    if _is_path(kind):
        return {"type": "string"}
    if _is_secret_text(kind):
        return {"type": "string", "format": "password", "writeOnly": True}
    describe = getattr(kind, "model_json_schema", None)
    if describe is None:
        raise TypeError(
            f"{getattr(kind, '__qualname__', kind)} cannot be deserialised: use plain types, a "
            "dataclass, a TypedDict or a pydantic model"
        )
    for model in _models(kind, {}):
        for name, field in model.model_fields.items():
            if Sensitive in field.metadata:
                raise TypeError(
                    f"{model.__name__}.{name}: to mark a field of a pydantic model as sensitive, "
                    f"write {MARKED}"
                )
    described: dict[str, Any] = describe(ref_template="#/$defs/{model}")
    return described


def travel_schema(kind: Any) -> dict[str, Any]:
    """`model_schema` for values that the mesh wrote: with secrets marked, and both kinds of alias.

    Raises:
        TypeError: as for `model_schema`.
    """
    described = model_schema(kind)
    _mark_secrets(described)
    definitions = [described, *described.get("$defs", {}).values()]
    for model in _models(kind, {}):
        title = model.model_config.get("title") or model.__name__
        for definition in definitions:
            if definition.get("title") == title and "properties" in definition:
                _amend(model, definition)
    return described


def lifted(schema: dict[str, Any]) -> dict[str, Any]:
    """Return a schema with its models' ``$defs`` moved to the top, where references expect them.

    Raises:
        TypeError: two models of different shapes have one name.
    """
    found = dict(schema.pop("$defs", {}))

    def lift(part: Any) -> None:
        if isinstance(part, list):
            for each in part:
                lift(each)
        elif isinstance(part, dict):
            for name, definition in part.pop("$defs", {}).items():
                if not _is_same_type(found.setdefault(name, definition), definition):
                    raise TypeError(f"two types are called {name}: rename one")
            for each in part.values():
                lift(each)

    for definition in list(found.values()):
        lift(definition)
    lift(schema)
    return {**schema, "$defs": found} if found else schema


def _is_same_type(first: dict[str, Any], second: dict[str, Any]) -> bool:
    """Whether two definitions allow the same. pydantic and msgspec spell an enum differently."""
    if "enum" in first and "enum" in second:
        return sorted(map(repr, first["enum"])) == sorted(map(repr, second["enum"]))
    return first == second


def read_model(kind: Any, value: Any) -> Any:
    """Build a model from a plain value, or a path or a secret from text.

    Raises:
        ValueError: The value does not fit the type. The message says why.
    """
    if _is_path(kind) or _is_secret_text(kind):
        if not isinstance(value, str):
            what = "path" if _is_path(kind) else "secret"
            raise ValueError(f"Expected a {what} as text, got {type(value).__name__}")
        return kind(value.encode() if _is_secret_text(kind, "SecretBytes") else value)
    if not hasattr(kind, "model_validate"):
        raise TypeError(f"{getattr(kind, '__qualname__', kind)} cannot be deserialised")
    try:
        return kind.model_validate(value)
    except ValueError as error:
        if not hasattr(error, "errors"):
            raise
        faults = error.errors()
    if any(fault["type"].endswith(_WRONG_TYPE) for fault in faults):
        try:
            return _read_strict(kind, value)
        except (TypeError, ValueError) as error:
            faults = min(getattr(error, "errors", lambda: faults)(), faults, key=len)
    told = [(".".join(map(str, each["loc"])), each["msg"]) for each in faults]
    raise ValueError("; ".join(f"{at}: {why}" if at else why for at, why in told))


def _read_strict(kind: Any, value: Any) -> Any:
    """Read a model as from JSON, where even a strict one takes text for a date."""
    texts = plain_value(value)
    model = kind.model_validate_json(json.dumps(texts))
    # JSON has dropped zones, and the types in open fields. The value is known to be valid now.
    return model if texts == value else kind.model_validate(value, strict=False)


def _is_secret_text(kind: Any, *names: str) -> bool:
    wanted = names or ("SecretStr", "SecretBytes")
    return is_secret(kind) and any(base.__name__ in wanted for base in kind.__mro__)


def _mark_secrets(schema: Any) -> None:
    """Mark what pydantic describes as a password, so that it is masked where people read."""
    if isinstance(schema, dict):
        if schema.get("format") == "password" and schema.get("writeOnly") is True:
            _mark_secret(schema)
        for each in schema.values():
            _mark_secrets(each)
    elif isinstance(schema, list):
        for each in schema:
            _mark_secrets(each)


def _mark_secret(schema: dict[str, Any]) -> None:
    if KEY not in schema:
        schema.update({KEY: True, USABLE: True})


def _amend(model: Any, definition: dict[str, Any]) -> None:
    """Extend a model's schema so that it also describes the data that the model writes."""
    properties, required = definition["properties"], definition.get("required", [])
    for name, field in model.model_fields.items():
        if _holds_generic_secret(field.annotation):
            for key in properties.keys() & accepted_keys(model, name):
                _mark_secret(properties[key])
    for written, read in renamed_keys(model).items():
        described = properties.get(read)
        is_closed = definition.get("additionalProperties") is False
        may_be_marked = is_marked(text := json.dumps(described)) or "$ref" in text
        if described is not None and (read in required or is_closed or may_be_marked):
            properties[written] = described
            if read in required:
                required.remove(read)
                either = [{"required": [read]}, {"required": [written]}]
                definition.setdefault("allOf", []).append({"anyOf": either})


def _holds_generic_secret(hint: Any) -> bool:
    """Whether a hint holds a ``Secret[T]``, which pydantic describes as any other T."""
    kind = typing.get_origin(hint) or hint
    if is_secret(kind):
        return not _is_secret_text(kind)
    return any(map(_holds_generic_secret, typing.get_args(hint)))


def _is_path(kind: Any) -> bool:
    return isinstance(kind, type) and issubclass(kind, PurePath)


def _models(hint: Any, seen: dict[Any, None]) -> Iterator[Any]:
    """The models in a type, each once."""
    if hasattr(hint, "model_fields") and hint not in seen:
        seen[hint] = None
        yield hint
        for field in hint.model_fields.values():
            yield from _models(field.annotation, seen)
    for argument in typing.get_args(hint):
        yield from _models(argument, seen)
