"""An upper bound of the tokens that a request to a model can cost, without its tokenizer.

A budget holds only if no request costs more than was reserved for it. No
tokenizer in use makes more than one token of a byte, so text counts by its
bytes: about four times what English costs. The difference is given back when
the request is settled.

What a provider adds on its own side (a stored conversation, the results of a
hosted tool, the pages of a file) is not in the request, and is not bounded here.
"""

import json
import unicodedata
from collections.abc import Iterable, Mapping
from typing import Any

DEFAULT_MAX_TOKENS = 4096
"""How long an answer may be under a budget, where the caller has not said."""

TEMPLATE_TOKENS = 256
"""What a chat template may add once: a default system prompt, the date, the reply's header."""

MESSAGE_TOKENS = 16
"""What a chat template may add to each message."""

TOOL_PROMPT_TOKENS = 768
"""What a provider may add to explain tools, or the format of the answer."""

IMAGE_TOKENS = 50_000
"""What an image may cost, however few bytes name it."""

_IMAGES = ("image", "image_url", "image-url", "input_image")


def prompt_bound(messages: Iterable[Any], schemas: Iterable[Any] = ()) -> int:
    """Returns an upper bound on the number of tokens in a prompt, without using a tokenizer.

    Args:
        messages: Texts, or messages as JSON data in any provider's or framework's shape.
        schemas: The definitions of tools and of the answer's format, as JSON data.
    """
    # Templates print schemas as JSON: some indented, some with all but ASCII escaped.
    printed = sum(len(json.dumps(schema, indent=4, default=str)) for schema in schemas)
    return (
        TEMPLATE_TOKENS
        + sum(MESSAGE_TOKENS + _size(message) for message in messages)
        + (TOOL_PROMPT_TOKENS + printed if printed else 0)
    )


def answer_bound(budget: Mapping[str, float], usd_per_token: float = 0.0) -> int:
    """Returns the `max_tokens` for a request that sets none: at most a quarter of the budget.

    Args:
        budget: The limits by unit, as `ctx.budget` gives them.
        usd_per_token: What a token of the answer costs.
    """
    most = min(DEFAULT_MAX_TOKENS, budget.get("tokens", float("inf")) / 4)
    if usd_per_token and "usd" in budget:
        most = min(most, budget["usd"] / usd_per_token / 4)
    return max(1, int(most))


def _size(value: Any) -> int:
    """The bytes of a value with the punctuation that JSON gives it, images aside."""
    if isinstance(value, Mapping):
        if value.get("type", value.get("kind")) in _IMAGES:
            return IMAGE_TOKENS
        return 2 + sum(_size(key) + _size(part) + 4 for key, part in value.items())
    if isinstance(value, list | tuple):
        return 2 + sum(_size(part) + 2 for part in value)
    text = json.dumps(value, ensure_ascii=False, default=str)
    # Some tokenizers normalise first, which makes a few characters longer.
    forms = (text, unicodedata.normalize("NFC", text), unicodedata.normalize("NFKC", text))
    return max(len(form.encode(errors="surrogatepass")) for form in forms)
