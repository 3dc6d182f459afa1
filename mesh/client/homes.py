"""Which peer is a client's home: whom it tries first, whom it leaves, and why none is.

Home is the first live peer in the order of the addresses. A client stays where it is for as
long as it can: an awaited task that is not replicated yet may run a second time at another one.
"""

import contextlib
import os
import socket
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path, PurePath

from mesh.client.core import BUSY, DRAINING, UNAVAILABLE, ClientCore
from mesh.local.errors import (
    TOO_OLD,
    PeerFull,
    PeerLeft,
    Refused,
    TokenUnconfirmed,
    nobody_answers,
    refusal_of,
    why_not,
)
from mesh.local.ipc.codec import for_local, pack
from mesh.local.ipc.discovery import (
    ELECTOR,
    disk_faults,
    find_folder,
    is_restarting,
    member_sockets,
)
from mesh.local.messages import Hello, LocalMessage, Ping, Pong, Welcome
from mesh.local.messages import Refused as RefusedMessage

CONNECT_S = 1.0
"""How long a peer may take for the first ping."""
SILENCE_S = 3.0
"""How long it may take for any other, before it is left."""
UNCONFIRMED_S = 5.0
"""How long requests wait for a peer that can confirm their token. This outlasts an election."""
FROZEN_S = 300.0
"""How long calls wait for an embedded peer that runs and is silent. Nobody else could answer."""
FROZEN = (
    "the peer that `mesh.embedded` or `mesh dev` has started is running, but does not answer\n"
    "`mesh logs --dir {folder}` may show why. If you kill its process, it is started again, and "
    "unfinished work continues"
)
CONNECTIONS_LIMIT = 4
"""Connections of one client, each for what the homes of those before have no room for."""
PathLike = str | os.PathLike[str]
Addresses = Callable[[], Sequence[str]]
"""The sockets of the mesh's peers, in the order of their names, as they are now."""


def addresses_of(dir: PathLike | None, address: PathLike | Sequence[PathLike] | None) -> Addresses:
    """Where the peers of a mesh listen.

    Raises:
        NoPeer: no mesh was found.
    """
    if address is None:
        folder = find_folder(dir)
        # Read anew each time: peers may come and go.
        return lambda: [str(path) for _, path in member_sockets(folder)]
    if isinstance(address, str | os.PathLike):
        address = [address]
    fixed = [str(Path(one)) for one in address]
    return lambda: fixed


def _voter() -> tuple[str, int] | None:
    """Return the task and the attempt of the voter whose command has started this process."""
    task, attempt = os.environ.get("MESH_TASK", ""), os.environ.get("MESH_ATTEMPT", "")
    is_voter = ELECTOR in os.environ and task and attempt.isdecimal()
    return (task, int(attempt[:18])) if is_voter else None


class Homes:
    """What a client remembers of the peers that it was connected to.

    Attributes:
        left: the one that broke or fell silent; it is tried last.
        kept: the one whose connection was given up for another reason; it is tried first.
        answered_at: when a peer last showed to be alive, although it could not confirm the token.
        restarting_at: when a search last failed because a local peer was restarting.
    """

    is_remote = False
    slowness = 1
    """The factor by which pauses and timeouts are longer than on a local socket."""

    def __init__(self, number: int = 1, full: str = "", folder: Path | None = None) -> None:
        """Those of the so many-th connection of a client, for what a `full` peer did not take."""
        self.left = ""
        self.kept = ""
        self.answered_at = self.restarting_at = 0.0
        self._folder = folder
        self._was_restarting = False
        self._frozen_since = self._frozen_at = 0.0
        self._unconfirmed: TokenUnconfirmed | None = None
        self._number = number
        self._draining: set[str] = set()
        self._full = {full}
        self._gone: set[str] = set()
        """Those that have left the mesh."""

    @property
    def are_last(self) -> bool:
        """Whether their client may have no further connection."""
        return self._number >= CONNECTIONS_LIMIT

    def beside(self, home: str) -> "Homes":
        """Returns those of another connection to the same peer."""
        other = Homes(folder=self._folder)
        other.kept = home
        return other

    def beyond(self, full: str) -> "Homes":
        """Those of another connection, for what a full peer does not take."""
        return Homes(self._number + 1, full, self._folder)

    def in_order(self, addresses: Sequence[str]) -> list[str]:
        """The addresses to try: last those that drain, are full or gone, and one just left."""

        def rank(address: str) -> tuple[bool, bool, bool, bool]:
            is_unfit = address in self._draining or address in self._full
            return address in self._gone, is_unfit, address == self.left, address != self.kept

        own = f"{os.environ.get(ELECTOR)}.sock"
        return sorted(sorted(addresses, key=lambda it: PurePath(it).name != own), key=rank)

    def tries(
        self, addresses: Sequence[str], problems: Mapping[str, Exception]
    ) -> Iterator[tuple[str, float]]:
        """Yields each address to try with its timeout, while the caller adds to `problems`."""
        self._was_restarting = self._is_restarting()  # It may be back by the end of the search.
        return tries(self.in_order(addresses), problems)

    def _is_restarting(self) -> bool:
        return self._folder is not None and is_restarting(self._folder)

    def _is_frozen(self, problems: Mapping[str, Exception]) -> bool:
        from mesh.local.ownership import is_supervised  # Most clients never need it.

        is_silent = any(isinstance(each, TimeoutError) for each in problems.values())
        return is_silent and self._folder is not None and is_supervised(self._folder)

    def tunnel(self, address: str) -> socket.socket | None:
        """Starts to connect to a gateway. Returns None if the address is a local socket."""
        return None

    def summary(self, problems: Mapping[str, Exception]) -> str:
        """Returns why none of the addresses could be used."""
        if self._is_frozen(problems):
            return FROZEN.format(folder=self._folder)
        faults = disk_faults(self._folder) if self._folder else []
        return "\n".join([*faults, summary(problems)])

    def failed(self, problems: Mapping[str, Exception]) -> None:
        """Notes why a search has found no home."""
        self._unconfirmed = unconfirmed_in(problems)
        if self._unconfirmed is not None:
            self.answered_at = time.monotonic()
        elif self._was_restarting or self._is_restarting():
            self.restarting_at = time.monotonic()
        elif self._is_frozen(problems):
            self._frozen_since = self._frozen_since or time.monotonic()
            self._frozen_at = min(time.monotonic(), self._frozen_since + FROZEN_S)

    @property
    def expected_at(self) -> float:
        """When a search last failed although a peer was expected to come back."""
        return max(self.restarting_at, self._frozen_at)

    def hopeless_at(self, since: float, seconds: float) -> float:
        """Return when to give up on peers that have been unreachable since that monotonic time."""
        return max(since, self.answered_at, self.expected_at) + seconds * self.slowness

    def refusal(self, since: float) -> Refused | None:
        """Returns the error for requests, if the token has been unconfirmed for too long."""
        since = max(since, self.restarting_at)
        if self._unconfirmed is None or self.answered_at - since < UNCONFIRMED_S:
            return None
        return self._unconfirmed.refusal()

    def meet(self, home: str, welcome: Welcome | None) -> None:
        """A peer has shown to be alive.

        Raises:
            PeerLeft: the first time, where it is no member any more: another one may be.
        """
        if welcome is None or not welcome.left:
            self._gone.discard(home)
        elif home not in self._gone:
            self._gone.add(home)
            raise PeerLeft("it has left the mesh")

    def found(self, home: str) -> None:
        """The client is connected."""
        self.kept, self.left = home, ""
        self._frozen_since = 0.0

    def lost(self, home: str) -> None:
        """It broke, or fell silent."""
        self.kept, self.left = "", home

    def must_leave(self, core: ClientCore, home: str) -> bool:
        """Whether the home peer's refusal asks for another home.

        Where a peer drains that had been left for that reason before, all of them do, and the
        client stays. Where one is full that had been left as such, its client waits there.
        """
        rejection = core.rejection
        if rejection is None:
            return False
        if rejection.kind == BUSY:
            if home in self._full:
                self._full.clear()
                core.stay()
                return False
            self._full.add(home)
        elif rejection.kind == DRAINING:
            if home in self._draining:
                self._draining.clear()
                core.all_are_draining()
                return False
            self._draining.add(home)
        return True


def tries(
    addresses: Sequence[str], problems: Mapping[str, Exception]
) -> Iterator[tuple[str, float]]:
    """Whom to try for how many seconds, as long as there are only `problems`.

    Where all fail, the first one that said nothing may only be busy: it has more time then.
    A peer without another beside it has all that time at once. One that has left the mesh is
    better than none.
    """
    is_alone = len(addresses) == 1
    for address in addresses:
        yield address, CONNECT_S + SILENCE_S if is_alone else CONNECT_S
    silent = [each for each in addresses if isinstance(problems.get(each), TimeoutError)]
    if silent and not is_alone:
        yield silent[0], SILENCE_S
    gone = [each for each in addresses if isinstance(problems.get(each), PeerLeft)]
    if gone:
        yield gone[0], CONNECT_S


def unconfirmed_in(problems: Mapping[str, Exception]) -> TokenUnconfirmed | None:
    """Returns the answer of a live peer that could not confirm the token, if there is one."""
    return next((each for each in problems.values() if isinstance(each, TokenUnconfirmed)), None)


def pause_of(problems: Mapping[str, Exception]) -> float:
    """When a full peer wants to be asked again, in seconds; 0 where none is.

    They vary: not all who were turned away come back at once.
    """
    import random  # most clients start without

    pauses = [each.retry_after for each in problems.values() if isinstance(each, PeerFull)]
    return min(pauses, default=0.0) * (0.5 + random.random())


def summary(problems: Mapping[str, Exception]) -> str:
    """Why no peer is home. Of several, sockets are told by the names of their peers."""
    if not problems:
        return "the mesh has no peers on this machine"

    def name(address: str) -> str:
        return PurePath(address).name.removesuffix(".sock") if len(problems) > 1 else address

    return nobody_answers((name(address), why_not(each)) for address, each in problems.items())


class Introduction:
    """The first words on a connection, until its peer has shown to be alive.

    Attributes:
        unpacker: what reads the connection, also afterwards.
    """

    def __init__(
        self,
        sock: socket.socket,
        token: str | None = None,
        wants_types: bool = False,
        *,
        is_remote: bool = False,
    ) -> None:
        """Says hello, and asks for a sign of life, unless a gateway does both for the client."""
        self.unpacker = for_local()
        self._heard: list[LocalMessage] = []
        if is_remote:
            return
        hello = Hello(
            role="client", name="python", pid=os.getpid(), token=token, voter=_voter(),
            typed_values=wants_types,
        )  # fmt: skip
        with contextlib.suppress(ConnectionError):  # a full peer has said so, and gone
            sock.send(pack(hello) + pack(Ping(request=0)))

    @property
    def is_over(self) -> bool:
        """Whether the peer is alive."""
        return any(isinstance(message, Pong) for message in self._heard)

    @property
    def welcome(self) -> Welcome | None:
        """What the peer said of itself."""
        return next((each for each in self._heard if isinstance(each, Welcome)), None)

    @property
    def peer(self) -> str:
        """The peer's id; "" where it did not say."""
        return "" if self.welcome is None else self.welcome.peer

    @property
    def hint(self) -> str:
        """What the peer wants drawn keys to end with; "" where it did not say."""
        return "" if self.welcome is None else self.welcome.hint

    def take(self, data: bytes) -> None:
        """Takes what the peer says; nothing where it has closed the connection.

        Raises:
            Refused: it said why.
            PeerFull: it may be tried again.
            ConnectionResetError: it did not.
            ConnectionError: its release is too old.
            ProtocolError: it is no peer.
        """
        self._heard += self.unpacker.feed(data)
        if (welcome := self.welcome) and welcome.is_too_old:
            raise ConnectionError(TOO_OLD)
        if data:
            return
        for message in self._heard:
            if isinstance(message, RefusedMessage):
                if message.retry_after_ms >= 0:
                    kind = TokenUnconfirmed if message.kind == UNAVAILABLE else PeerFull
                    raise kind(message.message, message.retry_after_ms / 1000)
                raise refusal_of(message.kind, message.message)
        raise ConnectionResetError("it closed the connection")
