"""The one format of dollars, of sizes and of exact durations, in all text for people.

Output for programs has plain numbers instead.
"""

from collections.abc import Mapping

SIZE_UNITS = ("KiB", "MiB", "GiB", "TiB")
TIME_UNITS = ((86_400, "d"), (3_600, "h"), (60, "min"), (1, "s"))


def unpriced_text(counts: Mapping[str, int]) -> str:
    """Format a count of unpriced things, such as ``prod-chat (3), gpt-5 code interpreter (1)``."""
    return ", ".join(f"{name} ({count:,})" for name, count in counts.items())


def usd_text(usd: float) -> str:
    """Format dollars in cents, or to three digits if that is finer: ``$1,234.50``, ``$0.0052``."""
    exponent = int(f"{usd:.2e}".partition("e")[2] or 0)
    whole, point, decimals = f"{abs(usd):,.{max(2, 2 - exponent)}f}".partition(".")
    return f"{'-' * (usd < 0)}${whole}{point}{decimals[:2]}{decimals[2:].rstrip('0')}"


def size_text(count: float, limit: int | None = None) -> str:
    """Format a number of bytes in binary units: ``512 bytes``, ``1.5 KiB``, ``64 MiB``.

    If rounding would make it read like a `limit` from which it differs, the exact number follows.
    """
    exact = f"{count:,.0f} {'byte' if count == 1 else 'bytes'}"
    text, amount = exact, float(count)
    for unit in SIZE_UNITS:
        if round(amount) >= 1024:
            amount /= 1024
            text = f"{amount:,.{int(amount < 1000)}f}".removesuffix(".0") + f" {unit}"
    is_ambiguous = limit is not None and limit != count and text == size_text(limit)
    return f"{text} ({exact})" if is_ambiguous else text


def exact_duration(seconds: float) -> str:
    """Format a time with every unit that it needs: "250 ms", "1.5 s", "1 h 30 min"."""
    milliseconds = round(seconds * 1000)
    if milliseconds < 1000:
        return f"{milliseconds} ms" if milliseconds else "0"
    words = []
    for size, unit in TIME_UNITS[:-1]:
        count, milliseconds = divmod(milliseconds, size * 1000)
        words.append(f"{count} {unit}" if count else "")
    words.append(f"{milliseconds / 1000:g} s" if milliseconds else "")
    return " ".join(filter(None, words))


def amounts_text(amounts: Mapping[str, float]) -> str:
    """Format amounts in the units of a budget: ``1,200 tokens, $0.25, 1 call``."""
    return ", ".join(_amount_text(unit, amount) for unit, amount in amounts.items())


def _amount_text(unit: str, amount: float) -> str:
    if unit == "usd":
        return usd_text(amount)
    number = f"{amount:,.3f}".rstrip("0").rstrip(".")
    return f"{number} {unit.removesuffix('s') if amount == 1 else unit}"
