"""Runs LangGraph graphs as durable workflows. See docs/how-to/frameworks.md."""

from mesh.integrations.durable.extras import needs_extra

with needs_extra("langgraph"):
    from mesh.integrations.langgraph.running import durable_call, run_graph
    from mesh.integrations.langgraph.saver import MeshSaver

__all__ = ["MeshSaver", "durable_call", "run_graph"]
