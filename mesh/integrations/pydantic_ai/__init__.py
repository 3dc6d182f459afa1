"""Runs pydantic-ai agents as durable workflows. See docs/how-to/frameworks.md."""

from mesh.integrations.durable.extras import needs_extra

with needs_extra("pydantic-ai"):
    from mesh.integrations.pydantic_ai.durability import MeshDurability, durable_call

__all__ = ["MeshDurability", "durable_call"]
