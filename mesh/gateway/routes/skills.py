"""Lists and calls skills, which include workflows and the handlers of actors."""

import asyncio
import time
from typing import Annotated, Any

from msgspec import UNSET, Meta, UnsetType, field
from starlette.responses import Response

from mesh.client import AsyncClient
from mesh.gateway import shapes
from mesh.gateway.auth import Caller
from mesh.gateway.operations import (
    KEY,
    PREFER,
    TRACE,
    Fields,
    Operation,
    checking_arguments,
    client_with_headers,
    tags_in,
)
from mesh.gateway.problems import json_response, response_for
from mesh.gateway.waiting import outcome_response, outcome_within, wait_of
from mesh.local.errors import MeshError, Refused
from mesh.local.options import NUMBER_LIMIT
from mesh.local.parsing.durations import SECONDS_LIMIT

Seconds = Annotated[float, Meta(ge=0, le=SECONDS_LIMIT)]
Deadline = Annotated[float, Meta(gt=0, le=SECONDS_LIMIT, description="Seconds until it expires.")]
Cost = Annotated[float, Meta(ge=0, le=NUMBER_LIMIT, description="The highest bid to accept.")]
Worth = Annotated[float, Meta(ge=0, le=1e6, description="In dollars, to compare bids by.")]
STATE_S = 2.0
"""How long a 202 waits to learn the state of its task."""


class CallQuery(Fields):
    """The options of a task."""

    tag: list[shapes.Tag] = field(default_factory=list)
    after: Annotated[list[str], Meta(description="The predecessors of a queue's task.")] = field(
        default_factory=list
    )
    deadline: Deadline | UnsetType = UNSET
    delay: Annotated[Seconds, Meta(description="Seconds until it may start.")] = 0
    max_cost: Cost | UnsetType = UNSET
    min_confidence: Annotated[float, Meta(ge=0, le=1, description="The lowest to accept.")] = 0
    usd_per_second: Worth | UnsetType = UNSET
    usd_per_error: Worth | UnsetType = UNSET


async def skills_of(client: AsyncClient) -> list[dict[str, Any]]:
    """Returns the hosted skills that the peer shows to a client, each as a `shapes.Skill`."""
    names = {row["skill"].partition("@")[0] for row in await client.ask("skills")}
    return [await client.ask("skill", {"skill": name}) for name in sorted(names)]


async def list_skills(caller: Caller) -> Response:
    """Lists the skills that the token may call."""
    return json_response({"skills": await skills_of(caller.client)})


async def call(caller: Caller, skill: str, query: CallQuery, body: dict[str, Any]) -> Response:
    """Calls any skill, as NAME or NAME@VERSION, and waits for its result.

    The body has the inputs. The status is 200 if the task is done, or 202 with a `Location` if the
    wait ended first. A partial result has `"incomplete": true`.

    Every call is committed in a partition before its id is given out, with or without a key. It
    never takes the fast path. A 202 has the task's last known state, which may be `done`: read the
    result from `/v1/tasks/{task}/result`.
    """
    wait_s = wait_of(caller.request)
    until = time.monotonic() + wait_s
    with checking_arguments():
        client = client_with_headers(
            caller,
            tags=tags_in(query.tag),
            after=query.after or None,
            deadline=query.deadline or None,
            delay=query.delay or None,
            max_cost=None if query.max_cost is UNSET else query.max_cost,
            min_confidence=query.min_confidence,
            usd_per_second=None if query.usd_per_second is UNSET else query.usd_per_second,
            usd_per_error=None if query.usd_per_error is UNSET else query.usd_per_error,
        )
    with client.starting(skill, body, waits=wait_s > 0) as task:
        await task.accepted()
        try:
            outcome = await outcome_within(caller, until, task.outcome)
        except Refused as refused:
            return response_for(refused, task=task.id)
        if outcome is None and (wait_s or KEY in caller.request.headers):
            return outcome_response(caller, task.id, None, await _state_of(client, task.id))
        return outcome_response(caller, task.id, outcome)


async def _state_of(client: AsyncClient, task: str) -> str:
    """Returns the last known state of an accepted task. An error would deny that it exists."""
    try:
        async with asyncio.timeout(STATE_S):
            return str((await client.task(task))["state"])
    except (MeshError, TimeoutError):
        return "accepted"


CALL = Operation(
    "POST",
    "/v1/skills/{skill:path}",
    call,
    {200: shapes.TaskResult, 202: shapes.TaskState},
    query=CallQuery,
    body=dict[str, Any],
    headers=(KEY, PREFER, TRACE),
    may_take_long=True,
)
OPERATIONS = (CALL, Operation("GET", "/v1/skills", list_skills, {200: shapes.SkillList}))
