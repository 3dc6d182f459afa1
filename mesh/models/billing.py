"""Reads from a provider's response what the price of its answer depends on.

Each framework drops or renames some of this, so it is read from the provider's own response. The
names of the units and terms are those of the genai-prices package.
"""

import re
from collections import Counter
from collections.abc import Mapping
from typing import Any

from mesh.definitions.limits import AMOUNT_LIMIT
from mesh.models.bounds import likely_tokens
from mesh.models.tariffs import CACHE_READ, CACHE_WRITE, INPUT, OUTPUT, Counts

TERMS = ("service_tier", "speed")
_UNITS = (
    ("cache_read_tokens", "input_tokens_details", "cached_tokens"),
    ("cache_read_tokens", "prompt_tokens_details", "cached_tokens"),
    ("cache_write_tokens", "input_tokens_details", "cache_write_tokens"),
    ("cache_write_tokens", "prompt_tokens_details", "cache_write_tokens"),
    ("cache_write_1h_tokens", "cache_creation", "ephemeral_1h_input_tokens"),
    ("input_audio_tokens", "prompt_tokens_details", "audio_tokens"),
    ("output_audio_tokens", "completion_tokens_details", "audio_tokens"),
    ("web_searches", "server_tool_use", "web_search_requests"),
)
"""Where OpenAI's and Anthropic's ``usage`` has each unit."""
_TOTALS = (
    ("prompt_tokens", "completion_tokens", "total_tokens"),
    ("input_tokens", "output_tokens", "total_tokens"),
    ("promptTokenCount", "candidatesTokenCount", "totalTokenCount"),
)
"""What each API calls the tokens in, the tokens out, and their sum."""
_BESIDE_INPUT = {CACHE_READ: "cache_read_input_tokens", CACHE_WRITE: "cache_creation_input_tokens"}
"""What Anthropic leaves out of its ``input_tokens``."""
WEB_SEARCHES = "web_searches"
_HOSTED_TOOLS = {
    "web_search_call": WEB_SEARCHES,
    "file_search_call": "storage_searches",
    "code_interpreter_call": "code_interpreter",
    "image_generation_call": "image_generation",
}
"""The items of OpenAI's Responses API that cost more than their tokens, and the unit of each."""
LISTED_TOOLS = (WEB_SEARCHES, "storage_searches")
"""The units for which the price list may have a price."""


class Billing:
    """What one try of a request has shown of its cost so far.

    Attributes:
        counts: The units that the provider has reported.
        terms: What selects a tariff, such as the service tier.
        model: The model that has answered, or "" if the response has not named it.
        deployment: The Azure deployment that was asked, or "".
        tools: How often the provider has used its hosted tools, by unit.
        arrived: An estimate of the tokens that have arrived.
        has_ended: Whether the answer has ended. Until then, the counts may still grow.
    """

    def __init__(self, deployment: str = "") -> None:
        self.model, self.deployment = "", deployment
        self.tools = Counter[str]()
        self.counts: dict[str, int] = {}
        self.terms: dict[str, str] = {}
        self.arrived = 0
        self.has_ended = False

    @property
    def is_reported(self) -> bool:
        """Whether the provider has reported the usage of the whole answer."""
        return self.has_ended and INPUT in self.counts and OUTPUT in self.counts

    def take(self, event: object) -> None:
        """Takes an answer, or an event of a streamed one, as JSON data."""
        if not isinstance(event, dict):
            return
        if str(event.get("type", "message")).endswith(("delta", "message")):  # Others repeat these.
            self.arrived += likely_tokens(event)
        inner = event.get("message") or event.get("response")
        answer = inner if isinstance(inner, dict) else event
        if isinstance(model := answer.get("model") or answer.get("modelVersion"), str):
            self.model = model or self.model
        if event.get("type") == "response.output_item.done":
            self.tools += _tools_in({"output": [event.get("item")]})
        elif "output" in answer or "candidates" in answer:
            self.tools |= _tools_in(answer)
        if isinstance(usage := answer.get("usage") or answer.get("usageMetadata"), dict):
            self.terms |= terms_in(answer) | terms_in(usage)
            self.add(_counts_in(usage))

    def add(self, counts: Counts) -> None:
        """Takes reported counts. They are totals so far, so the highest of each unit holds."""
        for unit, count in counts.items():
            if count or unit in (INPUT, OUTPUT):
                self.counts[unit] = max(count, self.counts.get(unit, 0))


def deployment_in(url: str) -> str:
    """Returns the name of the Azure deployment in a URL, or ""."""
    found = re.search(r"/openai/deployments/([^/?]+)", url)
    return found[1] if found else ""


def _tools_in(answer: dict[str, Any]) -> Counter[str]:
    """Counts the uses of hosted tools that OpenAI and Google charge for outside their ``usage``."""
    tools = Counter[str]()
    for item in _objects(answer.get("output")):
        unit, action = _HOSTED_TOOLS.get(str(item.get("type"))), item.get("action")
        # A model also opens pages and looks through them, which is free.
        is_search = isinstance(action, dict) and action.get("type") == "search"
        if unit and (unit != WEB_SEARCHES or is_search):
            tools[unit] += 1
    match answer:
        case {"tool_usage": {"web_search": {"num_requests": searches}}}:
            tools[WEB_SEARCHES] = _count(searches) or 0
        case {"candidates": [{"groundingMetadata": {"webSearchQueries": [*asked]} as found}, *_]}:
            tools[WEB_SEARCHES] = len({str(each).strip() for each in asked} - {""})
            # Before Gemini 3, a prompt costs one search, and only if that has found something.
            if re.search(r"gemini-[12]\.", str(answer.get("modelVersion"))):
                tools[WEB_SEARCHES] = int(bool(asked and found.get("groundingChunks")))
    return tools


def _objects(items: object) -> list[dict[str, Any]]:
    return [each for each in items if isinstance(each, dict)] if isinstance(items, list) else []


def _counts_in(usage: dict[str, Any]) -> Counts:
    counts = {CACHE_READ: _count(usage.get("cachedContentTokenCount")) or 0}
    for unit, group, name in _UNITS:
        if isinstance(usage.get(group), dict) and (count := _count(usage[group].get(name))):
            counts[unit] = count
    names = next((each for each in _TOTALS if usage.get(each[0]) or usage.get(each[1])), _TOTALS[0])
    read, written, total = (_count(usage.get(name)) for name in names)
    if read is not None:
        read += _count(usage.get("toolUsePromptTokenCount")) or 0
        for unit, name in _BESIDE_INPUT.items():
            if names[0] == INPUT and total is None and (count := _count(usage.get(name))):
                counts[unit], read = count, read + count
    if read:
        counts[INPUT] = read
        if total is not None:  # Some endpoints count a model's reasoning in the total alone.
            written = max(written or 0, total - read)
    return counts if written is None else counts | {OUTPUT: written}


def _count(value: object) -> int | None:
    return int(value) if isinstance(value, int | float) and 0 <= value < AMOUNT_LIMIT else None


def terms_in(fields: Mapping[str, Any]) -> dict[str, str]:
    """Returns the terms in a response or in a request's settings, which may have a prefix."""
    return {
        term: value
        for name, value in fields.items()
        for term in TERMS
        if name.endswith(term) and isinstance(value, str)
    }
