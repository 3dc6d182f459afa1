"""Runs pydantic-ai agents as durable workflows. See docs/build/frameworks.md."""

from mesh.integrations.durable.extras import needs_extra

with needs_extra("pydantic-ai"):
    from mesh.integrations.durable.clients import watch_clients
    from mesh.integrations.pydantic_ai.durability import MeshDurability, durable_call
    from mesh.integrations.pydantic_ai.history import MeshHistory

    watch_clients()

__all__ = ["MeshDurability", "MeshHistory", "durable_call"]
