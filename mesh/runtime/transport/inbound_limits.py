"""Bounds the memory that other peers can fill with unfinished or unread messages.

No queue of ZeroMQ's may be full (see `sockets.RECEIVE_HIGH_WATER`), so ZeroMQ accepts all that
comes, and holds it in this process until `Inbound` has read it.

Admitted peers stay connected and may send a lot, so what counts is the bytes that a connection has
brought *since its last complete message*. The socket limits the size of a frame. A connection that
brings twice as much, although all its complete messages have been read, is in the middle of a
message that no honest peer sends. It is closed, and ZeroMQ drops what it held.

A periodic check measures the connections. A suspect one is closed only if the socket has been
drained since that measurement, and no complete message came from it. So a peer that was slow to
read, or stopped for a while, closes nobody's connection for that.

Complete messages are counted by sender as they are read, because they stay queued after their
connection is gone. If more is unread than this process should hold, the sender with the most is
dismissed. Its remaining messages are dropped in their turn, and it is not admitted again until
there is room.
"""

from collections import defaultdict
from collections.abc import Callable

import msgspec
import trio

from mesh.local.ipc.descriptors import is_reserved, share_of_descriptors
from mesh.runtime.ticks import next_tick
from mesh.runtime.transport.crowd import Crowd
from mesh.runtime.transport.sockets import Socket, Sockets
from mesh.runtime.transport.tcp_statistics import (
    LOOK_EVERY_S,
    QUIET_BYTES,
    QUIET_LOOK_S,
    TcpConnection,
    TcpConnections,
)

UNFINISHED_TOTAL_LIMIT = 64 * 1024 * 1024
"""Bytes of unfinished messages over all connections; the largest goes first."""
UNHEARD_TOTAL_LIMIT = 128 * 1024 * 1024
"""Bytes of whole messages that wait to be heard; who said most of them goes first."""
SENDER_CONNECTIONS_LIMIT = 2
"""Connections of one peer: its link, and one that broke unseen; the newest stay."""
UNPROVEN_CONNECTIONS_LIMIT, DESCRIPTORS_SHARE = 1024, 16
"""Connections that have brought no message, and at most one for every 16 descriptors. Each takes
two, and ZeroMQ needs room for those that it accepts before they are counted; see `Crowd`."""
SILENT_CONNECTIONS_LIMIT = 16
"""Connections that said nothing for a while; the newest stay."""
SILENT_LOOKS = 50
"""Looks after which a connection counts as silent: ten seconds, without those in which the
whole process stood still."""
LONGEST_SHORT = 222
"""The longest message that ZeroMQ sends with a short header, under CURVE."""
_SHORT_ENVELOPE, _LONG_ENVELOPE = 35, 42
"""Bytes of a header and CURVE's envelope."""


class _Account(msgspec.Struct):
    """One connection's bytes.

    Attributes:
        whole: bytes taken by the time its last whole message was heard, at least.
        pending: bytes taken since then, at the last look.
        sender: whose it is, once a whole message of it was heard.
        counted: bytes that were counted as the sender's.
        silent: looks at it while it had no sender.
    """

    whole: int = 0
    pending: int = 0
    sender: str = ""
    counted: int = 0
    silent: int = 0


class InboundLimits:
    """Closes incoming connections that hold too much memory, or that are too many.

    Attributes:
        ended: connections that were ended.
        taken: whole messages that were taken.
    """

    def __init__(
        self,
        sockets: Sockets,
        watched: Socket,
        frame_limit: int,
        wake: Callable[[], None],
        dismiss: Callable[[str], None],
    ) -> None:
        """Start monitoring the connections of `watched`, which must not be bound yet.

        Args:
            sockets: where the monitor's socket is made.
            watched: the socket that will accept the connections.
            frame_limit: the longest part that the socket lets pass.
            wake: has somebody look for messages, and say so if there is none.
            dismiss: has somebody, by `User-Id`, not listened to until it comes again.
        """
        self.ended = 0
        self.taken = 0
        self._limit = 2 * frame_limit
        self._wake = wake
        self._dismiss = dismiss
        self._connections = TcpConnections(sockets, watched)
        self._accounts: dict[int, _Account] = {}
        self._crowd = Crowd(self._has_spoken)
        self._somebody = trio.Event()
        self._all_heard = trio.Event()
        self._taken_before = 0
        self._unheard: dict[str, int] = {}
        self._was_too_much = False
        self._is_quiet = False
        # What happened since the last look.
        self._senders: dict[object, str] = {}
        self._heard: defaultdict[str, int] = defaultdict(int)
        self._came: defaultdict[str, int] = defaultdict(int)
        self._ran_dry = False

    def hear(self, number: object, size: int, sender: str) -> None:
        """Count a complete message as read, so its bytes no longer count against its sender.

        Args:
            number: ZeroMQ's descriptor of the connection that it came by.
            size: its bytes.
            sender: the `User-Id` of who sent it.
        """
        self.taken += 1
        self._senders[number] = sender
        self._heard[sender] += size + (_SHORT_ENVELOPE if size <= LONGEST_SHORT else _LONG_ENVELOPE)

    def batch_ended(self, is_dry: bool) -> None:
        """Record the end of a batch of messages, each of which was passed to `hear`.

        All messages that were complete before a measurement have been read once the socket was
        drained after it, or gave more messages than there are connections. ZeroMQ serves the
        connections in turn, so each has then had one read.

        Args:
            is_dry: Whether the socket had no more messages.
        """
        self._ran_dry = self._ran_dry or is_dry
        if is_dry or self.taken - self._taken_before > len(self._accounts):
            self._all_heard.set()

    def end(self, number: object) -> None:
        """Close a connection that has broken a limit or the protocol, if it is still open.

        Args:
            number: ZeroMQ's descriptor of it. Had it been given to a newcomer meanwhile,
                that one would have to dial again.
        """
        if isinstance(number, int) and self._accounts.pop(number, None) is not None:
            self.ended += 1
            self._crowd.discard(number)
            self._connections.end(number)

    async def run(self, port: int) -> None:
        """Watches the connections to this port until cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._look_around)
                while True:
                    number, said, has_come = await self._connections.next(port)
                    account = self._accounts.pop(number, None)
                    self._crowd.discard(number)
                    if account is not None:
                        self._count(number, account, said)
                    if has_come:
                        self._accounts[number] = _Account()
                        self._make_room(number)
                        self._somebody.set()
        finally:
            self._connections.close()

    def _make_room(self, newcomer: int) -> None:
        """End a connection that has brought no message, if there are too many such."""
        connection, now = self._connections.open[newcomer], trio.current_time()
        self._crowd.add(newcomer, connection.remote_host(), now)
        most = share_of_descriptors(DESCRIPTORS_SHARE, UNPROVEN_CONNECTIONS_LIMIT)
        is_short = is_reserved(max(newcomer, connection.fileno()))
        if is_short or len(self._crowd) > most:
            for number in self._senders:
                if isinstance(number, int) and number != newcomer:
                    self._crowd.discard(number)
        if len(self._crowd) > (1 if is_short else most):
            self.end(self._crowd.pop(now))
        if is_short:  # An honest peer dials again, and gets the descriptors that are free by then.
            self.end(newcomer)

    def _has_spoken(self, number: int) -> bool:
        return self._connections.open[number].received() > 0

    async def _look_around(self) -> None:
        while True:
            await self._somebody.wait()
            # The second look may dismiss a sender, so a whole period has to lie before it.
            period_s = QUIET_LOOK_S if self._is_quiet else LOOK_EVERY_S
            await (trio.sleep if self._was_too_much else next_tick)(period_s)
            is_in_doubt = self._measure()
            self._end_the_superfluous()
            self._end_the_unheard()
            if is_in_doubt:
                await self._until_all_whole_ones_are_heard()
                self._judge()
            if not self._accounts and not self._was_too_much:
                self._somebody = trio.Event()

    def _measure(self) -> bool:
        """Notes what is pending; whether that gives rise to doubt."""
        for number, account in self._accounts.items():
            taken = self._taken(self._connections.open[number], account)
            self._count(number, account, taken)
            if number in self._senders:
                account.whole = taken
            account.pending = taken - account.whole
        pending = [account.pending for account in self._accounts.values()]
        came = sum(self._came.values()) + sum(self._unheard.values()) + max(pending, default=0)
        unknown = sum(not account.sender for account in self._accounts.values())
        are_known = unknown < len(pending) and unknown <= SILENT_CONNECTIONS_LIMIT
        self._is_quiet = are_known and came < QUIET_BYTES
        self._settle()
        self._senders.clear()
        return max(pending, default=0) > self._limit or sum(pending) > UNFINISHED_TOTAL_LIMIT

    def _count(self, number: int, account: _Account, taken: int) -> None:
        """Counts what came by a connection as its sender's, once that is known."""
        account.sender = self._senders.get(number, account.sender)
        if account.sender:
            self._crowd.discard(number)
            self._came[account.sender] += taken - account.counted
            account.counted = taken

    def _settle(self) -> None:
        """Finds what each sender said that was not heard, at most."""
        unheard = {}
        for sender in self._unheard.keys() | self._came.keys():
            came = self._came[sender]
            left = self._unheard.get(sender, 0) + came - self._heard[sender]
            # Whatever waited when the socket ran dry has come since the last look. Without
            # that, heartbeats would add up: ZeroMQ takes them, and nobody hears any.
            left = min(left, came) if self._ran_dry else left
            if left > 0:
                unheard[sender] = left
        self._unheard = unheard
        self._came.clear()
        self._heard.clear()
        self._ran_dry = False

    def _end_the_superfluous(self) -> None:
        """Ends the oldest connections of whoever has more than an honest peer needs."""
        silent: list[int] = []
        spoken: defaultdict[str, list[int]] = defaultdict(list)
        for number, account in self._accounts.items():
            if account.sender:
                spoken[account.sender].append(number)
                continue
            account.silent += 1
            if account.silent > SILENT_LOOKS:
                silent.append(number)
        for number in silent[:-SILENT_CONNECTIONS_LIMIT]:
            self.end(number)
        for numbers in spoken.values():
            for number in numbers[:-SENDER_CONNECTIONS_LIMIT]:
                self.end(number)

    def _end_the_unheard(self) -> None:
        """Dismisses who says more than can be heard, beginning with whoever said most.

        Only where two looks in a row found too much: the first may come just after the whole
        process stood still, before anybody could hear what came meanwhile.
        """
        total = sum(self._unheard.values())
        was_too_much, self._was_too_much = self._was_too_much, total > UNHEARD_TOTAL_LIMIT
        if not was_too_much:
            return
        for sender, unheard in sorted(self._unheard.items(), key=lambda one: (-one[1], one[0])):
            if total <= UNHEARD_TOTAL_LIMIT:
                break
            total -= unheard
            self._dismiss(sender)
            for number, account in list(self._accounts.items()):
                if account.sender == sender:
                    self.end(number)

    async def _until_all_whole_ones_are_heard(self) -> None:
        self._taken_before, self._all_heard = self.taken, trio.Event()
        self._wake()
        await self._all_heard.wait()

    def _judge(self) -> None:
        """Ends who is in the middle of too much, by the last measure."""
        unfinished = [
            (account.pending, number)
            for number, account in self._accounts.items()
            if number not in self._senders
        ]
        total = sum(pending for pending, _ in unfinished)
        for pending, number in sorted(unfinished, reverse=True):
            if pending <= self._limit and total <= UNFINISHED_TOTAL_LIMIT:
                break
            total -= pending
            self.end(number)

    def _taken(self, connection: TcpConnection, account: _Account) -> int:
        """Returns how many bytes ZeroMQ has read, or slightly more if that does not matter."""
        received = connection.received()
        if received - account.whole <= self._limit:
            return received
        return connection.taken()
