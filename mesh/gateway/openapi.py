"""The OpenAPI 3.1 document, with one operation for each skill that the caller may call."""

import functools
import inspect
import re
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

import msgspec
from starlette.responses import Response

from mesh.gateway import limits, shapes
from mesh.gateway.auth import Caller
from mesh.gateway.components import PREFIX, Components, class_name
from mesh.gateway.operations import KEY, KEY_PATTERN, LAST_EVENT, PREFER, TRACE, Operation
from mesh.gateway.problems import JSON, PROBLEM, json_response
from mesh.gateway.routes import (
    backlog,
    blobs,
    board,
    chains,
    feedback,
    locks,
    pauses,
    questions,
    queues,
    skills,
    streams,
    tasks,
    topics,
    votes,
)
from mesh.local.values.sensitive import is_internal

TEXT = {"type": "string"}
DESCRIPTION = (
    "Every route except `/health` needs `Authorization: Bearer TOKEN`. Bodies other than "
    "blobs are read as JSON whatever their `Content-Type`, and an empty body means `{}`. "
    "Unknown query parameters are refused. Responses may gain more keys. A refused retry "
    "says nothing about an earlier try whose outcome was unknown. Keep the key until you "
    "have a result."
)
HEADERS = {
    KEY: "Requests with the same key take effect once, whichever gateway gets them. "
    "Quotes around the key are ignored. Cancelling and storing a blob are safe to repeat "
    "without one. A redrive with a key is refused with 400, because repeating it runs the "
    "task again if it has failed again.",
    PREFER: "`respond-async` answers a call with 202 once the task is stored, even if its key "
    "belongs to a task that has ended. `wait=SECONDS` says how long to wait for the task's "
    "end,"
    f" up to {limits.WAIT_LIMIT_S}. The default is {limits.WAIT_S}, but 0 for a task's details "
    "and a chain's report. "
    "Storing the task can take longer during a failover.",
    TRACE: "The W3C trace context that the work belongs to. An invalid one is ignored. "
    "A call also takes `tracestate`.",
    LAST_EVENT: "The id of the last event that you have. It overrides `start`.",
}
READ_ERRORS = (400, 401, 403, 404, 408, 413, 422, 429, 431, 503)
WRITE_ERRORS = (*READ_ERRORS, 409, 415, 504, 507)
MEANINGS = {
    202: "The task or chain was accepted, and may not have ended yet.",
    401: "The token is missing, invalid, expired or revoked.",
    404: "Not found. Another caller's tasks, questions and blobs get the same answer.",
    422: "Any other refusal, such as `InvalidInput`, `InvalidAnswer` or `KeyConflict`.",
    424: "`TaskFailed`: the task has ended without a result. See `task`, `state` and `error`.",
    429: "Overload. Nothing has happened: retry after Retry-After seconds.",
    500: "`InternalError`, which is a bug. The request may have taken effect.",
    503: "The mesh is unavailable, or has no majority to confirm the token. "
    "Nothing has happened: retry after Retry-After seconds.",
    504: "The request may have taken effect: retry only with the same Idempotency-Key. "
    "The kind is `OutcomeUnknown` or whatever interrupted it, and `task` is set if it is known.",
}
_schema_of = functools.cache(msgspec.json.schema)


async def get_openapi(caller: Caller) -> Response:
    """Returns the OpenAPI 3.1 document, with the skills that the token may call."""
    offered = await skills.skills_of(caller.client)
    return json_response(document(offered, caller.gateway.settings.public_url))


OPERATIONS = (
    *skills.OPERATIONS,
    *tasks.OPERATIONS,
    *streams.OPERATIONS,
    *questions.OPERATIONS,
    *topics.OPERATIONS,
    *backlog.OPERATIONS,
    *pauses.OPERATIONS,
    *feedback.OPERATIONS,
    *blobs.OPERATIONS,
    *board.OPERATIONS,
    *chains.OPERATIONS,
    *locks.OPERATIONS,
    *queues.OPERATIONS,
    *votes.OPERATIONS,
    Operation("GET", "/openapi.json", get_openapi, {200: dict[str, Any]}),
)


def document(offered: list[dict[str, Any]], public_url: str) -> dict[str, Any]:
    """Returns the document for a gateway with these skills."""
    components = Components()
    paths: dict[str, Any] = {}
    for operation in OPERATIONS:
        methods = paths.setdefault(operation.path.replace(":path", ""), {})
        methods[operation.method.lower()] = _described(operation, components)
    paths["/health"] = {"get": _health(components)}
    general = paths["/v1/skills/{skill}"]["post"]
    identifiers: set[str] = set()
    for skill in offered:
        if not (isinstance(skill["input_schema"], dict) and is_internal(skill["input_schema"])):
            paths[f"/v1/skills/{quote(skill['skill'])}"] = {
                "post": _call(skill, general, components, identifiers)
            }
    return {
        "openapi": "3.1.0",
        "info": {"title": "stigmesh", "version": "1", "description": DESCRIPTION},
        "servers": [{"url": public_url or "/"}],
        "security": [{"token": []}],
        "paths": paths,
        "components": {
            "schemas": components.schemas,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    }


def _content(shape: Any, components: Components) -> dict[str, Any]:
    if shape == streams.EVENT_STREAM:
        # Some tools apply this schema to the whole body, and others to each event.
        event = components.add(_schema_of(shapes.StreamEvent), "")
        return {shape: {"schema": {"anyOf": [TEXT, event]}}}
    if isinstance(shape, str):
        return {shape: {"schema": {**TEXT, "format": "binary"}}}
    media_type = PROBLEM if shape is shapes.Problem else JSON
    return {media_type: {"schema": components.add(_schema_of(shape), "")}}


def _responses(successes: Any, errors: tuple[int, ...], components: Components) -> dict[str, Any]:
    contents = dict.fromkeys(errors, _content(shapes.Problem, components))
    contents |= {
        status: shape and _content(shape, components) for status, shape in successes.items()
    }
    return {
        str(status): {"description": MEANINGS.get(status, HTTPStatus(status).phrase)}
        | ({"content": content} if content else {})
        for status, content in sorted(contents.items())
    }


def _parameters(operation: Operation) -> list[dict[str, Any]]:
    parameters: list[dict[str, Any]] = [
        {"name": name, "in": "path", "required": True, "schema": TEXT}
        for name in re.findall(r"\{(\w+)", operation.path)
    ]
    query = _schema_of(operation.query)["$defs"][operation.query.__name__]
    for name, schema in query["properties"].items():
        parameters.append({"name": name, "in": "query", "schema": schema})
    for name in operation.headers:
        schema = {**TEXT, "pattern": KEY_PATTERN} if name == KEY else TEXT
        parameters.append(
            {"name": name, "in": "header", "description": HEADERS[name], "schema": schema}
        )
    return parameters


def _described(operation: Operation, components: Components) -> dict[str, Any]:
    errors: tuple[int, ...] = READ_ERRORS if operation.method == "GET" else WRITE_ERRORS
    if shapes.TaskResult in operation.responses.values():
        errors += (424,)
    described: dict[str, Any] = {
        "operationId": operation.handler.__name__,
        "tags": [operation.path.split("/")[2] if operation.path.startswith("/v1/") else "gateway"],
        "description": inspect.getdoc(operation.handler),
        "parameters": _parameters(operation),
        "responses": _responses(operation.responses, errors, components),
    }
    if operation.body is not None:
        content = _content(operation.body, components)
        described["requestBody"] = {
            "required": operation.body in (questions.Answer, chains.NewChain, *board.BODIES),
            "content": content,
        }
    return described


def _health(components: Components) -> dict[str, Any]:
    return {
        "operationId": "get_health",
        "tags": ["gateway"],
        "description": "Says whether this gateway reaches a peer that is not drained. "
        "If not, the status is 503. It does not check the partitions.",
        "security": [],
        "responses": _responses({200: shapes.HealthStatus}, (503,), components),
    }


def _call(
    skill: dict[str, Any], general: dict[str, Any], components: Components, identifiers: set[str]
) -> dict[str, Any]:
    """Returns the operation that calls any skill, narrowed to one."""
    name, schema = class_name(skill["skill"]), skill["input_schema"]
    inputs = components.add(schema, f"{name}Input") or {"type": "object"}
    output = components.add(skill["output_schema"], f"{name}Output")
    fields = {"task": TEXT, "state": TEXT, "result": output}
    result = components.put(
        f"{name}Result", {"type": "object", "properties": fields, "required": list(fields)}
    )
    done = {
        "description": "The task is done.",
        "content": {JSON: {"schema": {"$ref": PREFIX + result}}},
    }
    is_required = isinstance(schema, dict) and bool(schema.get("required"))
    identifier = "call_" + re.sub("[^A-Za-z0-9]", "_", skill["skill"])
    while identifier.lower() in identifiers:
        identifier += "_2"
    identifiers.add(identifier.lower())
    return general | {
        "operationId": identifier,
        "description": skill["description"] or f"Calls the skill {skill['skill']}.",
        "parameters": [each for each in general["parameters"] if each["in"] != "path"],
        "requestBody": {"required": is_required, "content": {JSON: {"schema": inputs}}},
        "responses": general["responses"] | {"200": done},
    }
