"""Runs agents of OpenAI's Agents SDK as durable workflows. See docs/build/frameworks.md."""

from mesh.integrations.durable.extras import needs_extra

with needs_extra("openai-agents"):
    from mesh.integrations.durable.clients import watch_clients
    from mesh.integrations.openai_agents.running import (
        StreamedRun,
        durable_call,
        run_agent,
        run_agent_streamed,
    )
    from mesh.integrations.openai_agents.session import MeshSession

    watch_clients()

__all__ = ["MeshSession", "StreamedRun", "durable_call", "run_agent", "run_agent_streamed"]
