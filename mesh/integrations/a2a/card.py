"""Reads an agent's card, and keeps only the interfaces that may be used."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import httpx
from a2a.client.card_resolver import parse_agent_card
from a2a.types import AgentCard
from a2a.utils.constants import AGENT_CARD_WELL_KNOWN_PATH

from mesh.integrations.a2a.endpoint import Endpoint, origin_of
from mesh.integrations.a2a.errors import AgentUnavailable, RequestFailed
from mesh.integrations.a2a.values import quoted

CARD_LIMIT = 1024 * 1024
TRANSPORTS = ("JSONRPC", "HTTP+JSON")


def read_card(endpoint: Endpoint, transport: str, seconds: float) -> AgentCard:
    """Returns the agent's card, with only its first usable interface.

    Raises:
        AgentUnavailable: The card cannot be read, or has no such interface.
    """
    if transport and transport not in TRANSPORTS:
        raise ValueError(f"transport must be {' or '.join(TRANSPORTS)}, not {transport!r}")
    try:
        with ThreadPoolExecutor(1) as thread:  # The caller's thread may be running an event loop.
            card = thread.submit(asyncio.run, _fetch(endpoint, seconds)).result()
    except RequestFailed as error:
        raise AgentUnavailable(
            f"cannot read the card of the A2A agent at {endpoint.name}: {error}. Check that it "
            "runs, its URL, and headers="
        ) from None
    wanted = (transport,) if transport else TRANSPORTS
    offered = [
        each
        for each in card.supported_interfaces
        if each.protocol_binding in wanted and each.protocol_version.partition(".")[0] in ("", "1")
    ]
    if not offered:
        raise AgentUnavailable(
            f"the agent at {endpoint.name} does not offer A2A 1.0 over {' or '.join(wanted)}"
        )
    allowed = [each for each in offered if origin_of(each.url) in endpoint.origins]
    if not allowed:
        raise AgentUnavailable(
            f"the card at {endpoint.name} points to another origin, {quoted(offered[0].url)}: if "
            "that may receive your headers and inputs, name it in origins=[…]"
        )
    return AgentCard(
        supported_interfaces=allowed[:1], capabilities=card.capabilities, skills=card.skills
    )


async def _fetch(endpoint: Endpoint, seconds: float) -> AgentCard:
    url = httpx.URL(endpoint.url)
    if not url.path.endswith(".json"):
        url = url.copy_with(path=url.path.rstrip("/") + AGENT_CARD_WELL_KNOWN_PATH)
    async with endpoint.opened(seconds, limit=CARD_LIMIT) as http:
        response = await http.get(url)
        if not response.is_success:
            raise RequestFailed(f"it answered with HTTP {response.status_code}")
        return parse_agent_card(response.json())
