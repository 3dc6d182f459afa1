"""How a request of the local protocol is declared."""

import enum
from collections.abc import Callable, Mapping
from typing import Any, Literal, NamedTuple


class Sender(enum.Flag):
    """Who may send a request. A process on the peer's local socket may send any of them."""

    HOST_ONLY = 0
    TOKEN = enum.auto()
    """A client with any access token, within that token's rights."""
    ALL_RUNS = enum.auto()
    """A client whose token was created with ``--all-runs``."""
    WORKER = enum.auto()
    """A worker with an unrestricted worker token."""
    RESTRICTED = enum.auto()
    """A worker with a restricted token, within that token's rights."""
    QUOTE = enum.auto()
    """A quote handler, which runs before there is an attempt."""
    REPLAY = enum.auto()
    """A handler that only replays a history."""
    ANY_WORKER = WORKER | RESTRICTED


class Repeats(NamedTuple):
    """When a client may send a request again, after a connection broke before the answer came.

    Attributes:
        text: The condition, as the reference gives it.
        test: Whether a request with these arguments meets the condition.
    """

    text: str
    test: Callable[[Mapping[str, Any]], bool]


ALWAYS = Repeats("yes", lambda _: True)
NEVER = Repeats("no", lambda _: False)


def only_with(argument: str) -> Repeats:
    """Allow a repeat of the requests that set an argument."""
    return Repeats(f"only with `{argument}`", lambda given: bool(given.get(argument)))


def only_without(argument: str) -> Repeats:
    """Allow a repeat of the requests that leave an argument out."""
    return Repeats(f"only without `{argument}`", lambda given: not given.get(argument))


class Verb(NamedTuple):
    """One request. Unless it says otherwise, it writes, is never repeated and is closed to tokens.

    The texts are Markdown for docs/reference/requests.md, and their links are relative to it.

    Attributes:
        name: The `verb` of its `ask` message.
        purpose: What it does, in one sentence.
        arguments: The names that all its senders may give, separated by spaces.
        from_handlers: Further names, which workers may give and clients with a token may not.
        from_host: Further names, which no restricted sender may give. The peer may add them.
        passes_any: A token's arguments are left to the service and the request's rule, instead of
            being held to the names above.
        notes: What the arguments mean, if their names do not say.
        result: What the answer has, and how the request may be refused.
        senders: Who may send it.
        writes: It changes something. A read-only token may not send it, and the peer logs which
            token has.
        repeats: When a client sends it again after a broken connection.
        waits: It mostly waits, so it does not count among the requests that a token has at work.
        can_withdraw: The peer stops working on it if its sender withdraws it or disconnects.
        is_large: Its answer may be large. If a token's connection has no room for that, the peer
            drops it and reads again later.
        stays_at_peer: It only reads, but another peer cannot answer it when a worker moves.
        has_values: It carries values to handlers, which may refer only to the sender's blobs.
        board: Whether it reads or writes the peer's copy of the blackboard, for which it waits for
            its task's vector, or only passes a vector on or brings one back.
        starts: How it starts work. The peer stamps such a request with its cause.
        reports_chain: It waits for a chain, and answers with its report.
        rival_may_repeat: It writes, but a rival agent may still take over from its attempt.
    """

    name: str
    purpose: str
    arguments: str = ""
    from_handlers: str = ""
    from_host: str = ""
    passes_any: bool = False
    notes: str = ""
    result: str = ""
    senders: Sender = Sender.HOST_ONLY
    writes: bool = True
    repeats: Repeats = NEVER
    waits: bool = False
    can_withdraw: bool = False
    is_large: bool = False
    stays_at_peer: bool = False
    has_values: bool = False
    board: Literal["", "reads", "writes", "passes"] = ""
    starts: Literal["", "write", "post", "event", "message", "vote"] = ""
    reports_chain: bool = False
    rival_may_repeat: bool = False

    @property
    def all_arguments(self) -> list[str]:
        """The names of all the request's arguments, whoever may give them."""
        return f"{self.arguments} {self.from_handlers} {self.from_host}".split()
