"""Words for the reference page of the local protocol's requests."""

from mesh.local.verbs.verb import Sender, Verb

SENDERS = {
    Sender.TOKEN: "access tokens",
    Sender.ALL_RUNS: "access tokens for all runs",
    Sender.WORKER: "unrestricted workers",
    Sender.RESTRICTED: "restricted workers",
    Sender.QUOTE: "quote handlers",
}


def _codes(names: list[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def arguments(verb: Verb) -> str:
    """Describe a request's arguments, and say which of them a token may not give."""
    sentences = [verb.notes] if verb.notes else []
    if others := [it for it in verb.all_arguments if f"`{it}`" not in verb.notes]:
        sentences.append(f"{'Also ' if verb.notes else ''}{_codes(others)}.")
    if verb.from_handlers:
        sentences.append(f"Access tokens may not give {_codes(verb.from_handlers.split())}.")
    if verb.from_host and not verb.passes_any:
        names = _codes(verb.from_host.split())
        sentences.append(f"Neither access tokens nor restricted workers may give {names}.")
    return " ".join(sentences) or "None."


def senders(verb: Verb) -> str:
    """Name those who may send a request."""
    named = [text for sender, text in SENDERS.items() if sender in verb.senders]
    return ", ".join(named) or "the local socket only"
