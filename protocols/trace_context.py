"""The W3C's trace context, by its two headers, and which spans are ours.

    traceparent: 00-<trace, 32 digits>-<span that asks, 16 digits>-<flags>
    tracestate:  <whose>=<what that one wants to find again>,<whose>=…

What cannot be read begins a new trace. A later version may say more than this one knows:
what it says as version 00 does is used, and passed on as version 00. Of the flags only
*sampled* is known. ``tracestate`` belongs to its ``traceparent``, and goes nowhere without it;
nothing in it is ours, so it is passed on as it came.

A span's id is a hash of what it is of, so that whoever has to do with a task names the same
ids without a word between them.
"""

import functools
import hashlib
import re

SPAN_BYTES = 8
SAMPLED = 1
_FORM = re.compile(
    r"(?!ff)([0-9a-f]{2})-((?!0{32})[0-9a-f]{32})-((?!0{16})[0-9a-f]{16})-([0-9a-f]{2})(?:-.*)?",
    re.DOTALL,
)
_LENGTH = 55
"""Of version 00, which says no more than that."""

TRACESTATE_LIMIT = 512
"""Characters of a ``tracestate`` that are passed on: as many as the W3C asks for."""
ENTRIES_LIMIT = 32
_READ_LIMIT = 32 * 1024
"""Characters that are looked at: no valid one needs more, but for blanks."""
_LONG_ENTRY = 128
_ENTRY = re.compile(r"([a-z0-9][a-z0-9_*/@-]{0,255})=[ -+\--<>-~]{0,255}[!-+\--<>-~]")


def continued(text: str) -> str:
    """A trace context that somebody passed on, as version 00 says it; "" where it is none."""
    return _continued(text.strip(" \t")[: _LENGTH + 1]) if text else ""


@functools.lru_cache(maxsize=64)
def _continued(text: str) -> str:
    """Remembered: that of a task is read again at each turn of its way."""
    found = _FORM.fullmatch(text)
    if found is None or (found[1] == "00" and len(text) != _LENGTH):
        return ""
    return _said(found[2], found[3], int(found[4], 16))


def carried(tracestate: str) -> str:
    """A ``tracestate`` as it is passed on; "" where it cannot be read.

    Of one that is too long whole entries go: first those of more than 128 characters, then others,
    always the last one.
    """
    text = tracestate.strip(" \t")
    if not text or len(text) > _READ_LIMIT:
        return ""
    entries = [entry for part in text.split(",") if (entry := part.strip(" \t"))]
    found = [_ENTRY.fullmatch(entry) for entry in entries]
    keys = {entry[1] for entry in found if entry is not None}
    if not 0 < len(entries) <= ENTRIES_LIMIT or len(keys) != len(entries):
        return ""
    if len(text) <= TRACESTATE_LIMIT:
        return text
    while len(",".join(entries)) > TRACESTATE_LIMIT:
        long = [at for at, entry in enumerate(entries) if len(entry) > _LONG_ENTRY]
        del entries[long[-1] if long else -1]
    return ",".join(entries)


def below(traceparent: str, span: str) -> str:
    """The trace context for what a span asks for; "" where its own is none."""
    known = continued(traceparent)
    return f"{known[:36]}{span}{known[52:]}" if known else ""


def is_sampled(traceparent: str) -> bool:
    """Whether whoever began the trace wants its spans recorded; also where nobody says so."""
    known = continued(traceparent)
    return not known or bool(int(known[53:], 16) & SAMPLED)


def span_id(*of: object) -> str:
    """The id of the span of something; the same wherever it is asked."""
    text = "\0".join(map(str, of)).encode()
    return hashlib.blake2b(text, digest_size=SPAN_BYTES, person=b"mesh span").hexdigest()


def run_span(task: str, attempt: int) -> str:
    """The span of a handler that runs an attempt."""
    return span_id("run", task, attempt)


def _said(trace: str, span: str, flags: int) -> str:
    return f"00-{trace}-{span}-{flags & SAMPLED:02x}"
