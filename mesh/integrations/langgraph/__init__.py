"""Runs LangGraph graphs as durable workflows. See docs/build/frameworks.md."""

from mesh.integrations.durable.extras import needs_extra

with needs_extra("langgraph"):
    from mesh.integrations.durable.clients import watch_clients
    from mesh.integrations.langgraph.inputs import stopped_answers
    from mesh.integrations.langgraph.methods import wrap_graph_methods
    from mesh.integrations.langgraph.running import durable_call, run_graph, stream_graph
    from mesh.integrations.langgraph.saver import MeshSaver
    from mesh.integrations.langgraph.store import MeshStore

    watch_clients()

wrap_graph_methods()

__all__ = ["MeshSaver", "MeshStore", "durable_call", "run_graph", "stopped_answers", "stream_graph"]
