"""The parts of a bid in words, for `mesh why` and the web UI."""

from typing import Any

from mesh.definitions.quantities import usd_text


def bidder_of(bid: dict[str, Any]) -> str:
    """Return the name of the agent, if the bid has one, and of its peer."""
    return f"{bid['agent']} at {bid['bidder']}" if bid.get("agent") else str(bid["bidder"])


def figures_of(bid: dict[str, Any]) -> dict[str, str]:
    """Return a bid's numbers with their corrections, by name. A bid without a price has none."""
    if bid.get("score", bid["units"] or None) is None:
        return {}
    figures = {
        "cost": f"{bid['cost']:g}",
        "confidence": f"{bid['confidence']:g}{_corrected(bid.get('correction', 1))}",
        "expected time": f"{bid['completion_ms']:.1f} ms{_corrected(bid['multiplier'])}",
    }
    if quoted := bid.get("usd"):
        figures["cost"] += f" + {usd_text(quoted)}{_corrected(bid['expected_usd'] / quoted)}"
    elif bid.get("expected_usd"):
        figures["cost"] += f" + {usd_text(bid['expected_usd'])} that it usually spends"
    if bid.get("category"):
        figures["confidence"] += f" in {bid['category']}"
    if bid.get("delay_ms"):
        figures["expected time"] += f" + {bid['delay_ms']:.1f} ms delay"
    if "score" in bid:  # A lot that an earlier release has stored has none.
        figures["score"] = f"{bid['score']:.4g}"
    return figures


def error_cost_of(award: dict[str, Any]) -> str:
    """Return what a wrong answer was taken to cost in an auction, or "" if it had no such cost."""
    if "usd_per_error" not in award:
        return ""
    cost = f"{usd_text(award['usd_per_error'])} (a score of {award['seconds_per_error']:.4g})"
    if award["is_error_assumed"]:
        return f"an error is taken to cost {cost}, since no usd_per_error is stated"
    return f"an error costs {cost}, as usd_per_error states"


def _corrected(factor: float) -> str:
    return "" if round(factor, 2) == 1 else f" (corrected × {factor:.2f})"
