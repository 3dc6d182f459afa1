"""Describes an operation as a span, by OpenTelemetry's semantic conventions for generative AI."""

from typing import Any

from mesh.local.values.step_summaries import AGENT, GRAPH, MODEL, NODE, TOOL, Operation

_OPERATIONS = {
    MODEL: ("chat", "gen_ai.request.model"),
    TOOL: ("execute_tool", "gen_ai.tool.name"),
    AGENT: ("invoke_agent", "gen_ai.agent.name"),
    GRAPH: ("invoke_workflow", "gen_ai.workflow.name"),
}
"""The name of each kind of operation, and the attribute that names its subject."""
_ALIASES = {
    "aws.bedrock": ("aws", "bedrock"),
    "azure.ai.inference": ("azure_ai",),
    "azure.ai.openai": ("azure",),
    "gcp.gemini": ("gemini", "google", "google-gla", "google_genai"),
    "gcp.vertex_ai": ("google-cloud", "google-vertex", "google_vertexai", "vertex_ai"),
    "ibm.watsonx.ai": ("ibm", "watsonx"),
    "mistral_ai": ("mistral", "mistralai"),
    "x_ai": ("grok", "xai"),
}
"""The conventions' names of providers, and what LangChain, pydantic-ai and LiteLLM call them."""
_PROVIDERS = {alias: name for name, aliases in _ALIASES.items() for alias in aliases}


def span_name(operation: Operation) -> str:
    """Returns a name such as ``chat gpt-4o``."""
    return f"{_OPERATIONS[operation.kind][0]} {operation.name}"


def attributes_of(operation: Operation, call_id: str, cache_writes: int) -> dict[str, Any]:
    """Returns the attributes that are known. They never hold messages."""
    verb, subject = _OPERATIONS[operation.kind]
    names = {kind: name for kind, name, _ in operation.scope}
    provider, reason = operation.provider.partition("/")[0], operation.finish_reason
    attributes = {
        "gen_ai.operation.name": verb,
        "gen_ai.provider.name": _PROVIDERS.get(provider, provider),
        "gen_ai.agent.name": names.get(AGENT) or names.get(GRAPH),
        subject: operation.name,
        "gen_ai.tool.call.id": call_id,
        "gen_ai.usage.input_tokens": operation.input_tokens,
        "gen_ai.usage.output_tokens": operation.output_tokens,
        "gen_ai.usage.cache_read.input_tokens": operation.cached_tokens or None,
        "gen_ai.usage.cache_creation.input_tokens": cache_writes or None,
        "gen_ai.response.finish_reasons": reason and [reason],
        "error.type": operation.error,
        "mesh.node": names.get(NODE),
        "mesh.usd": operation.usd,
        "mesh.estimated": operation.is_estimate or None,
    }
    return {key: each for key, each in attributes.items() if each not in (None, "")}
