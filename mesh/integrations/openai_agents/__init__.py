"""Runs agents of OpenAI's Agents SDK as durable workflows. See docs/how-to/frameworks.md."""

from mesh.integrations.durable.extras import needs_extra

with needs_extra("openai-agents"):
    from mesh.integrations.openai_agents.running import durable_call, run_agent

__all__ = ["durable_call", "run_agent"]
