"""The public API for programs that submit tasks to a mesh."""

from typing import TYPE_CHECKING, Any

from mesh.client.client import Client
from mesh.client.generated.calls import Handle
from mesh.client.outcome import Outcome
from mesh.local.deciding import Decision, Vote
from mesh.local.errors import (
    BatchRefused,
    ConnectionLost,
    Forbidden,
    MeshError,
    NoPeer,
    RateLimited,
    Refused,
    TaskFailed,
    Unauthorized,
)
from mesh.local.requests.actor_pages import ActorPage
from mesh.local.requests.task_search import TaskPage

if TYPE_CHECKING:
    from mesh.client.async_client import AsyncClient as AsyncClient
    from mesh.client.async_client import AsyncHandle as AsyncHandle


def __getattr__(name: str) -> Any:
    """Loads what is for coroutines, and an event loop's library with it, when first asked for."""
    if name not in ("AsyncClient", "AsyncHandle"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from mesh.client import async_client

    return getattr(async_client, name)


__all__ = [
    "ActorPage",
    "AsyncClient",
    "AsyncHandle",
    "BatchRefused",
    "Client",
    "ConnectionLost",
    "Decision",
    "Forbidden",
    "Handle",
    "MeshError",
    "NoPeer",
    "Outcome",
    "RateLimited",
    "Refused",
    "TaskFailed",
    "TaskPage",
    "Unauthorized",
    "Vote",
]
