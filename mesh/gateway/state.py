"""What the requests of one gateway share: its settings, its clients and its quotas."""

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
from starlette.requests import HTTPConnection

from mesh.client.pool import ClientPool
from mesh.definitions.quantities import size_text
from mesh.gateway import limits
from mesh.local.errors import RateLimited, Refused


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The options of a gateway.

    Attributes:
        folder: The mesh folder.
        public_url: The URL under which callers reach it through a proxy, without a final slash.
        origins: The web origins whose pages may call it.
        a2a_skills: The skills that it serves as an A2A agent. The first is the default.
        a2a_name: That agent's name, or "" for the name of its first skill.
    """

    folder: Path
    public_url: str = ""
    origins: tuple[str, ...] = ()
    a2a_skills: tuple[str, ...] = ()
    a2a_name: str = ""


class Quota:
    """Limits how much of something all callers hold at once, and how much one token does."""

    def __init__(
        self, what: str, limit: int, token_limit: int, worded: Callable[[int], str] = str
    ) -> None:
        self._worded = worded
        self._what, self._limit, self._token_limit = what, limit, token_limit
        self._total = 0
        self._held: dict[str, int] = {}

    def take(self, token: str, amount: int = 1) -> None:
        """Takes some of the quota.

        Raises:
            Refused: ``Busy``, because not enough is left.
        """
        held = self._held.get(token, 0) + amount
        if held > self._token_limit:
            most = self._worded(self._token_limit)
            text = f"one token can have at most {most} {self._what} at a gateway"
        elif self._total + amount > self._limit:
            text = f"this gateway has reached its limit of {self._worded(self._limit)} {self._what}"
        else:
            self._held[token] = held
            self._total += amount
            return
        raise Refused("Busy", f"{text}: try again later", retry_after=limits.RETRY_S)

    def give_back(self, token: str, amount: int = 1) -> None:
        """Returns what `take` has taken."""
        self._total -= amount
        if left := self._held.pop(token, 0) - amount:
            self._held[token] = left

    @contextlib.contextmanager
    def hold(self, token: str) -> Iterator[None]:
        """Takes one unit for the duration of a block."""
        self.take(token)
        try:
            yield
        finally:
            self.give_back(token)


class ReadRate:
    """Counts the reads of each token in the current second."""

    def __init__(self) -> None:
        self._second = 0
        self._counts: Counter[str] = Counter()

    def charge(self, token: str) -> None:
        """Counts a read, and raises `RateLimited` if it is one too many."""
        if (second := int(time.monotonic())) != self._second:
            self._second, self._counts = second, Counter()
        self._counts[token] += 1
        if self._counts[token] > limits.TOKEN_READS_PER_S:
            text = f"one token can read {limits.TOKEN_READS_PER_S} times a second at a gateway"
            raise RateLimited(f"{text}: use `Prefer: wait` or a stream instead of polling")


class Gateway:
    """One running gateway. Nothing in it needs to survive a restart.

    Attributes:
        decoding: Makes large JSON bodies take turns.
        stopping_since: The monotonic time at which it was told to stop, or None.
    """

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.pool = ClientPool(settings.folder)
        self.requests = Quota("open requests", limits.REQUESTS_LIMIT, limits.TOKEN_REQUESTS_LIMIT)
        self.streams = Quota("open streams", limits.STREAMS_LIMIT, limits.TOKEN_STREAMS_LIMIT)
        self.bodies = Quota(
            "in open requests",
            limits.BODIES_BYTES_LIMIT,
            limits.TOKEN_BODIES_BYTES_LIMIT,
            size_text,
        )
        self.reads = ReadRate()
        self.decoding = asyncio.Lock()
        self.stopping_since: float | None = None


def gateway_of(connection: HTTPConnection) -> Gateway:
    """Returns the gateway that has received a request or a WebSocket."""
    gateway: Gateway = connection.app.state.gateway
    return gateway
