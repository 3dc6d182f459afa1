"""The route by which a load balancer learns whether a gateway reaches a peer."""

import asyncio
import math
import time

from starlette.requests import Request
from starlette.responses import Response

from mesh.client import AsyncClient
from mesh.gateway.problems import json_response, response_for
from mesh.gateway.state import gateway_of
from mesh.local.errors import MeshError, Refused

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
        """Returns 200 if a peer accepts connections, and otherwise 503."""
        async with self._checking:
            if time.monotonic() - self._checked_at >= FRESH_S:
                folder = gateway_of(request).settings.folder
                try:
                    async with asyncio.timeout(CHECK_S), AsyncClient(folder):
                        self._is_well = True
                except (MeshError, TimeoutError):
                    self._is_well = False
                self._checked_at = time.monotonic()
        if self._is_well:
            return json_response({"status": "ok"})
        return response_for(Refused("Unavailable", "no peer on this gateway's host answers"))
