"""Bills the requests that no framework's model sends: embeddings, and compactions of conversations.

It also counts the requests for images and audio, which have no price here.

No framework has a hook for all of them, and LangChain drops their usage. So they are read from the
HTTP responses that `mesh.agent.workflow.model_requests` sees anyway, whichever client sends them.
They are extras (`extra_costs.py`): nothing is reserved for them, and no limit counts them.
"""

import re
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from mesh.agent import Context
from mesh.agent.context.observing import Observation
from mesh.agent.jobs.running import running_context
from mesh.agent.workflow.model_requests import body_of
from mesh.definitions.extra_costs import Extras
from mesh.definitions.limits import UNDECODABLE
from mesh.models.billing import Billing, deployment_in
from mesh.models.bounds import PromptSize, likely_tokens
from mesh.models.meter import Meter
from mesh.models.tariffs import INPUT, OUTPUT, endpoint_tariff, given_tariff

_PATH = re.compile(
    r"(?:/embeddings|/(?:api|v1|v2)/embed|/responses/compact"
    r"|/models/([^/:]+):(?:embedContent|batchEmbedContents))\Z"
)
"""The paths of OpenAI's API and its copies, of Ollama's and Cohere's, and of Gemini's."""
_UNPRICED_PATH = re.compile(
    r"/(images/(?:generations|edits|variations)|audio/(?:speech|transcriptions|translations))\Z"
)


class _Request(msgspec.Struct):
    model: str = ""
    input: Any = None
    texts: Any = None
    content: Any = None
    requests: Any = None


class _Response(msgspec.Struct):
    """Leaves out the vectors, which would take long to decode."""

    model: Any = None
    usage: Any = None
    usage_metadata: Any = msgspec.field(default=None, name="usageMetadata")
    prompt_eval_count: Any = None
    meta: Any = None


def biller_of(request: Any) -> Callable[[Any], None] | None:
    """Returns what bills a request's response, if a handler sends one of these requests."""
    if request.method != "POST" or (ctx := running_context()) is None:
        return None
    if unpriced := _UNPRICED_PATH.search(request.url.path):
        return partial(_count, ctx, unpriced[1])
    if (found := _PATH.search(request.url.path)) is None:
        return None
    try:
        asked = msgspec.json.decode(body_of(request), type=_Request)
    except UNDECODABLE:
        return None
    # Other services have such paths too, but their requests name no model.
    model = found[1] or deployment_in(str(request.url)) or asked.model
    texts = asked.input or asked.texts or asked.content or asked.requests
    is_of_model = model and (texts or found[0].endswith("compact"))
    return partial(_bill, ctx, model, asked.model, texts) if is_of_model else None


def _count(ctx: Context, name: str, response: Any) -> None:
    if response.is_success:
        ctx._bill_unreserved(Extras(unpriced=((name, 1),)))  # noqa: SLF001


def _bill(ctx: Context, model: str, named: str, texts: Any, response: Any) -> None:
    if not response.is_success:
        return
    billing, told = Billing(), _Response()
    with suppress(RuntimeError, *UNDECODABLE):  # The first means that the body is not read yet.
        told = msgspec.json.decode(response.content, type=_Response)
    usage = told.usage or told.usage_metadata or {INPUT: told.prompt_eval_count}
    if isinstance(told.meta, dict):
        usage = told.meta.get("billed_units") or usage
    billing.take({"type": "usage", "model": told.model or named, "usage": usage})
    if isinstance(usage, dict) and INPUT not in billing.counts:  # Voyage has only a total.
        billing.take({"type": "usage", "usage": {INPUT: usage.get("total_tokens")}})
    billing.add({OUTPUT: 0})
    billing.has_ended = True
    meter = Meter(
        None, model, given_tariff(None), lambda: PromptSize(0, 0, _likely(texts)), 0,
        listed=partial(endpoint_tariff, url=str(response.request.url)),
    )  # fmt: skip
    cost = meter.charge(billing, Observation("", model))
    extras = cost.extras._replace(spent=cost.billed)
    ctx._bill_unreserved(extras)  # noqa: SLF001


def _likely(texts: Any) -> int:
    """Estimates the tokens of texts, which a client may have turned into tokens already."""
    if isinstance(texts, list):
        return sum([1 if isinstance(each, int) else _likely(each) for each in texts])
    return likely_tokens(texts if isinstance(texts, str) else {"content": texts})
