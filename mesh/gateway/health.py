"""The route by which a load balancer learns whether a gateway reaches a peer."""

import asyncio
import math
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from starlette.requests import Request
from starlette.responses import Response

from mesh.gateway.problems import json_response, response_for
from mesh.gateway.state import gateway_of
from mesh.local.errors import MeshError, Refused
from mesh.local.ipc.discovery import member_sockets
from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused
from mesh.local.requests.statuses import ask_brief_status

FRESH_S = 1.0
"""How long a result is reused. The route needs no token, so it must not make work for a peer."""
CHECK_S = 3.0


class Health:
    """Answers ``GET /health``."""

    def __init__(self) -> None:
        self._checking = asyncio.Lock()
        self._checked_at = -math.inf
        self._is_well = False

    async def answer(self, request: Request) -> Response:
        """Returns 200 if a peer answers and is not being drained, and otherwise 503."""
        async with self._checking:
            if time.monotonic() - self._checked_at >= FRESH_S:
                self._is_well = await any_peer_serves(gateway_of(request).settings.folder)
                self._checked_at = time.monotonic()
        if self._is_well:
            return json_response({"status": "ok"})
        why = "each peer on this gateway's host is drained or does not answer"
        return response_for(Refused("Unavailable", why))


async def any_peer_serves(folder: Path) -> bool:
    """Returns whether any peer of a mesh folder answers and is not being drained."""
    try:
        peers = member_sockets(folder)
    except MeshError:
        return False
    # Each peer has a thread of its own, so that frozen peers delay nothing else.
    threads = ThreadPoolExecutor(max(1, len(peers)))
    checks = [asyncio.wrap_future(threads.submit(_serves, path)) for _, path in peers]
    threads.shutdown(wait=False)
    for check in asyncio.as_completed(checks):
        if await check:
            return True
    return False


def _serves(socket: Path) -> bool:
    try:
        return ask_brief_status(socket, CHECK_S)["state"] not in ("draining", "left")
    except (NoAnswer, QuestionRefused, MeshError):
        return False
