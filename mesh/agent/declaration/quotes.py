"""Checks a quote handler against its skill, and says how its inputs and answers are converted."""

import json
from collections.abc import Callable
from typing import Any

import msgspec

from mesh.agent.context.context import Context
from mesh.agent.declaration.pricing import Bid, Offer, price_of
from mesh.agent.signatures.outputs import InvalidOutput
from mesh.agent.signatures.signature import Signature, compile_signature, takes_context
from mesh.definitions.limits import QUOTE_INPUTS_LIMIT, QUOTE_NAME_LIMIT
from mesh.local.messages import NIL
from mesh.local.values.annotations import parameters_of

QUOTE_TIMEOUT_S = 2.0
QUOTE_SLOTS = 256
"""How many calls of one quote handler run at once. They take none of the skill's slots."""


def inputs_named_by(handler: Callable[..., Any], skill: str, schema: str) -> list[str] | None:
    """Return the inputs that a quote handler takes, or None if it takes all of them.

    Raises:
        TypeError: The skill, whose input schema is given, cannot fill one of its parameters.
    """
    parameters = parameters_of(handler)
    del parameters[: takes_context(handler, Context)]
    known = json.loads(schema)
    inputs = known.get("properties", {})
    named = [each for each in parameters if each.kind is not each.VAR_KEYWORD]
    for each in named:
        if each.kind in (each.VAR_POSITIONAL, each.POSITIONAL_ONLY):
            raise TypeError(
                f"quote for {skill}: inputs are passed by name, so {each.name!r} cannot be *args "
                "or positional-only"
            )
        is_unknown = each.name not in inputs and known.get("additionalProperties") is False
        if is_unknown and each.default is each.empty:
            raise TypeError(
                f"quote for {skill}: the skill has no input {each.name!r}; its inputs are "
                f"{', '.join(inputs) or 'none'}"
            )
    if len(named) < len(parameters):
        return None
    if len(named) > QUOTE_INPUTS_LIMIT or any(len(each.name) > QUOTE_NAME_LIMIT for each in named):
        raise TypeError(
            f"quote for {skill}: a handler can name {QUOTE_INPUTS_LIMIT} inputs of up to "
            f"{QUOTE_NAME_LIMIT} characters; write **inputs to get all of them"
        )
    return [each.name for each in named]


def quote_signature(
    handler: Callable[..., Any], skill: Callable[..., Any], inputs: list[str] | None
) -> Signature:
    """Return a signature whose inputs have the skill's types, defaults and sensitivity."""
    return compile_signature(skill, Context, only=inputs)._replace(
        takes_context=takes_context(handler, Context),
        write_output=_write_bid,
        may_return_inputs=True,
    )


def _write_bid(bid: object) -> msgspec.Raw:
    if bid is None:
        return NIL
    if not isinstance(bid, Bid):
        raise InvalidOutput(f"it must return a Bid or None, not {type(bid).__name__}")
    price = price_of(Offer("", "", 0, 0), bid)
    fields = (price.duration_us, price.cost, price.confidence, price.usd, price.category)
    return msgspec.Raw(msgspec.msgpack.encode(fields))
