"""Runs pydantic-ai agents as durable workflows. See docs/how-to/frameworks.md."""

from mesh.integrations.durable.extras import needs_extra

with needs_extra("pydantic-ai"):
    from mesh.integrations.pydantic_ai.durability import MeshDurability, durable_call
    from mesh.integrations.pydantic_ai.history import MeshHistory

__all__ = ["MeshDurability", "MeshHistory", "durable_call"]
