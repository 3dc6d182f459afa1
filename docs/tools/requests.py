"""Words for the reference page of the local protocol's requests."""

from docs.tools.markup import codes
from mesh.local.verbs.verb import ALWAYS, Sender, Verb

SENDERS = {
    Sender.TOKEN: "access tokens",
    Sender.ALL_RUNS: "access tokens for all runs",
    Sender.WORKER: "unrestricted workers",
    Sender.RESTRICTED: "restricted workers",
    Sender.QUOTE: "quote handlers",
}


def purpose(verb: Verb) -> str:
    """Say what a request does, and whether it writes, waits or can be withdrawn."""
    traits = {
        "It writes.": verb.writes,
        "It waits.": verb.waits,
        "It can be withdrawn.": verb.can_withdraw,
    }
    return " ".join([verb.purpose, *(text for text, holds in traits.items() if holds)])


def facts(verb: Verb) -> str:
    """List a request's facts, without those that the page states once for all."""
    senders = ", ".join(text for sender, text in SENDERS.items() if sender in verb.senders)
    found = {
        "Arguments": _arguments(verb),
        "Answer": verb.result,
        "Open to": senders and f"{senders}.",
        "Repeatable": "" if verb.repeats is ALWAYS else f"{verb.repeats.text}.",
    }
    return "\n".join(f"- **{name}:** {text}" for name, text in found.items() if text)


def _arguments(verb: Verb) -> str:
    """Describe a request's arguments, and say which of them a token may not give."""
    sentences = [verb.notes] if verb.notes else []
    if others := [it for it in verb.all_arguments if f"`{it}`" not in verb.notes]:
        sentences.append(f"{'Also ' if verb.notes else ''}{codes(others)}.")
    if verb.from_handlers:
        sentences.append(f"Access tokens may not give {codes(verb.from_handlers.split())}.")
    if verb.from_host and not verb.passes_any:
        names = codes(verb.from_host.split())
        sentences.append(f"Neither access tokens nor restricted workers may give {names}.")
    return " ".join(sentences)
