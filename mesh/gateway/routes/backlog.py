"""Reports the backlog of a skill, for autoscalers."""

from starlette.responses import Response

from mesh.gateway import shapes
from mesh.gateway.auth import Caller
from mesh.gateway.operations import Operation
from mesh.gateway.problems import json_response
from mesh.local.errors import Refused


async def get_backlog(caller: Caller, skill: str) -> Response:
    """Counts a skill's queued and running tasks in the whole mesh."""
    answer = await caller.client.ask("backlog", {"skill": skill})
    if not skill or not answer["skills"]:
        raise Refused("UnknownSkill", f"the mesh knows no skill {skill!r}; start a worker for it")
    row, is_complete = answer["skills"][0], not answer["missing"]
    if not is_complete and not row["backlog"]:
        # A zero would make an autoscaler stop the workers that run the uncounted tasks.
        raise Refused("Unavailable", "some partitions have no leader; try again shortly")
    return json_response(row | {"complete": is_complete})


OPERATIONS = (Operation("GET", "/v1/backlog/{skill:path}", get_backlog, {200: shapes.Backlog}),)
