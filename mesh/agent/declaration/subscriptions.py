"""Subscriptions as agent authors declare them, and as a skill's schema states them."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from mesh.local.amounts import budget_of
from mesh.local.options import Options, moment_of
from mesh.local.requests.topics import checked_name

STARTS = {"beginning": 0, "end": None}


def subscription_of(
    topic: str,
    name: str,
    start: datetime | str | float,
    budget: Mapping[str, Any] | None,
    principal: str,
) -> dict[str, Any]:
    """Returns a subscription for the schema of its skill.

    Raises:
        TypeError, ValueError: An argument is not valid.
    """
    terms: dict[str, Any] = {
        "topic": checked_name("topic", topic),
        "name": checked_name("subscription", name),
    }
    if isinstance(start, str) and start in STARTS:
        terms["start_ms"] = STARTS[start]
    else:
        try:
            terms["start_ms"] = int(moment_of("start", start) * 1000)
        except (TypeError, ValueError) as error:
            raise type(error)(f'{error}; or write "beginning" or "end"') from None
    if budget is not None:
        limits, asks = budget_of(budget)
        terms["terms"] = {"budget": limits, "ask": asks}
    if principal:
        terms["principal"] = Options().changed({"principal": principal}).principal
    return terms
