"""Leases for exclusive tasks, also for peers that are no electors.

An elector puts what its own custodian asks into its next order, and believes its own copy of the
log. Any other peer asks f + 1 electors, each of which puts it in order, and believes what f + 1 of
them say alike: one of those is honest. That an action is carried out by several does no harm: a
second acquiring finds the lease held by the same holder, which is as good; a renewal is made twice.

An elector does this only for `tasks/…`, and acquires only in the asker's own name. Any peer may
renew a lease, because a partition's new leader inherits the leases of its tasks. A peer that is no
elector may release a lease, or make it end sooner, only if it has acquired that lease itself.

Nothing here is timed, or kept: whoever asks asks again.

If any peer could release or shorten an inherited lease, a dishonest one could end a lease on which
an attempt relies.

Invariants:
    bounded-leasing: what is under way for others, and for this peer, has a limit.
"""

from collections import Counter
from collections.abc import Callable

import msgspec

from protocols.errors import Refused
from protocols.identity import text_id
from protocols.machine import MILLISECOND_NS, Now
from protocols.outbox import Outbox
from protocols.quorum import tolerated
from protocols.voting.blocks import is_reserved
from protocols.voting.chain import Chain, Electorates
from protocols.voting.commands import AskLease, LeaseAction, PutInOrder
from protocols.voting.events import LeaseAnswered
from protocols.voting.ledger import Acquire, Renew, Result
from protocols.voting.messages import LeaseAnswer, LeaseAsk
from protocols.voting.orders import Orders, require_quorum

TTL_LIMIT_MS = 60_000
"""A lease for another peer lasts no longer than this before it must be renewed."""
INHERITED_TTL_LEAST_MS = 10_000
"""The shortest renewal of another peer's lease. No running attempt relies on a longer time, so
this is safe even if the elector has not seen the latest renewal."""
ASKED_LIMIT = 4_096
"""Questions of this peer's own under way; the oldest makes room."""
SERVED_LIMIT = 512
"""Actions under way for other peers."""
SERVED_PER_PEER = 128

DONE, HELD, ENDED, FULL = "done", "held", "ended", "full"
BUSY, NO_QUORUM, NOT_ELECTOR, NOT_YOURS = "busy", "no-quorum", "not-elector", "not-yours"
FINAL = (DONE, HELD, ENDED, FULL)
"""Verdicts of the log; all others are an elector's own."""
TEXTS = {
    HELD: "another attempt holds the lease {name!r}, or its last holder is not known to have ended",
    ENDED: "the lease {name!r} has ended",
    FULL: "the ordered log has no room for the lease {name!r}",
    BUSY: "the electors are busy; the lease {name!r} is requested again",
    NO_QUORUM: "too few electors are alive to grant the lease {name!r}: start the others again",
    NOT_ELECTOR: "the electors changed; the lease {name!r} is requested from the new ones",
}


ID_SHOWN = 8
"""Letters of a peer's id, as `mesh peers` shows it."""
PEER_BYTES = 32
DAY_S = 24 * 3600


class LeaseVerdict(msgspec.Struct, frozen=True):
    """What is said of an action: in `LeaseAnswer`, and to this peer's own custodian."""

    verdict: str
    token: int = 0
    ends_ms: int = 0
    whose: bytes = b""
    text: str = ""
    since: int = 0
    vector: bytes = b""


class LeaseQuestion(msgspec.Struct):
    """A question to electors: what they have answered, and whose turn it is next."""

    action: LeaseAction
    turn: int
    answers: dict[bytes, LeaseAnswer]
    told: tuple[bytes, ...] = ()


class Leases:
    """Both halves: a peer that wants leases, and an elector that gets them for others."""

    def __init__(
        self, me: bytes, chain: Chain, orders: Orders, is_down: Callable[[bytes], bool],
        out: Outbox, electorates: Electorates,
    ) -> None:  # fmt: skip
        """Takes the log so far, its orders, who is dead, where effects go, and whose log it is."""
        self._me = me
        self._chain = chain
        self._orders = orders
        self._is_down = is_down
        self._out = out
        self._electorates = electorates
        self._number = 0
        self._asked: dict[int, LeaseQuestion] = {}
        self._served: dict[int, tuple[bytes, int, LeaseAction]] = {}
        self._serving: dict[bytes, dict[int, int]] = {}
        """The same, by who asked: from its numbers to those of here."""

    def hear(self, link: bytes, message: LeaseAsk | LeaseAnswer, now: Now) -> None:
        """A peer asks this elector, or an elector answers."""
        if isinstance(message, LeaseAsk):
            self._on_ask(link, message, now)
        else:
            self._on_answer(link, message)

    # Asking.

    def ask(self, command: AskLease) -> None:
        """This peer's own custodian wants something of a lease."""
        roll = self._electorates.asked
        if roll is not None and self._me in roll.electors:
            self._serve(self._me, command.request, command.action)
            return
        if roll is None:
            text = "this mesh has no electors yet, and an exclusive task needs them"
            self._tell(command, LeaseVerdict("no-electorate", text=text))
            return
        asked = self._asked.get(command.request)
        if asked is None:
            if len(self._asked) >= ASKED_LIMIT:
                del self._asked[next(iter(self._asked))]
            first = int.from_bytes(self._me[:4], "big") % len(roll.electors)
            asked = self._asked[command.request] = LeaseQuestion(command.action, first, {})
        needed = tolerated(len(roll.electors)) + 1
        alive = [peer for peer in roll.electors if not self._is_down(peer)] or list(roll.electors)
        chosen = [alive[(asked.turn + step) % len(alive)] for step in range(len(alive))][:needed]
        asked.turn += 1
        asked.told = tuple(dict.fromkeys((*asked.told, *chosen)))
        for elector in chosen:
            self._out.send(elector, LeaseAsk(command.request, command.action))

    def _on_answer(self, link: bytes, message: LeaseAnswer) -> None:
        """What f + 1 of them say alike is so."""
        asked = self._asked.get(message.request)
        roll = self._electorates.asked
        if asked is None or roll is None or link not in asked.told or link not in roll.electors:
            return
        asked.answers[link] = message
        needed = tolerated(len(roll.electors)) + 1
        counts = Counter(_likeness(each) for each in asked.answers.values())
        if counts[_likeness(message)] < needed:
            return
        alike = [each for each in asked.answers.values() if _likeness(each) == _likeness(message)]
        del self._asked[message.request]
        ends_ms = min(each.ends_ms for each in alike)
        is_so = [each.whose for each in alike].count(message.whose) >= needed
        told = AskLease(message.request, asked.action)
        whose = message.whose if is_so else b""
        since = max(each.since or each.token for each in alike)
        self._tell(
            told,
            LeaseVerdict(message.verdict, message.token, ends_ms, whose, "", since, message.vector),
        )

    def _tell(self, asked: AskLease, said: LeaseVerdict) -> None:
        text = said.text or TEXTS.get(said.verdict, "").format(name=asked.action.name)
        if said.verdict == HELD and said.whose:
            text = (
                f"a task of peer {text_id(said.whose)[:ID_SHOWN]} has the lease "
                f"{asked.action.name!r} until {_clock(said.ends_ms)}, or had it last and is not "
                "known to have ended"
            )
        is_done = said.verdict == DONE
        reason, ends_ms = "" if is_done else said.verdict, said.ends_ms
        self._out.emit(
            LeaseAnswered(
                asked.request,
                asked.action,
                is_done,
                reason,
                text,
                said.token,
                ends_ms,
                said.since,
                said.vector,
            )
        )

    # Serving.

    def _on_ask(self, link: bytes, message: LeaseAsk, now: Now) -> None:
        fault = _fault_of(message.action, link)
        if fault:
            self._out.blame(link, fault)
            return
        serving = self._serving.get(link, {})
        if message.request in serving:
            self._again(link, message.request)
            return
        if len(self._served) >= SERVED_LIMIT or len(serving) >= SERVED_PER_PEER:
            self._answer(link, message.request, message.action, LeaseVerdict(BUSY))
            return
        verdict = self._verdict(message.action, link)
        if verdict:
            self._answer(link, message.request, message.action, LeaseVerdict(verdict))
            return
        self._serve(link, message.request, self._not_shorter(message.action, link, now))

    def _not_shorter(self, action: LeaseAction, link: bytes, now: Now) -> LeaseAction:
        """Lengthen a renewal that would make another peer's lease end sooner."""
        held = self._chain.ledger.lease(action.name)
        if not isinstance(action, Renew) or held is None or held.holder.startswith(_whose(link)):
            return action
        left_ms = min(held.ends_ms - now.wall_ns // MILLISECOND_NS, TTL_LIMIT_MS)
        return msgspec.structs.replace(action, ttl_ms=max(action.ttl_ms, left_ms))

    def _verdict(self, action: LeaseAction, link: bytes) -> str:
        """What this elector can say by itself of another's lease; "" where the log has to."""
        if isinstance(action, Acquire):
            return ""
        held = self._chain.ledger.lease(action.name)
        is_harmless = isinstance(action, Renew) and action.ttl_ms >= INHERITED_TTL_LEAST_MS
        if held is not None and held.token == action.token:
            return "" if is_harmless or held.holder.startswith(_whose(link)) else NOT_YOURS
        # Tokens only grow: what was granted by now and is not held any more never will be.
        if action.token < self._chain.next_token:
            return ENDED
        # This elector is behind, or a recovery has lost the block. An idle log would never tell.
        return "" if is_harmless else BUSY

    def _serve(self, peer: bytes, request: int, action: LeaseAction) -> None:
        if request in self._serving.get(peer, ()):
            self._again(peer, request)
            return
        number = self._number - 1
        try:
            self._orders.accept(PutInOrder(number, (action,)))
        except Refused as refused:
            self._refuse(peer, request, action, refused)
            return
        self._number = number
        self._served[number] = (peer, request, action)
        self._serving.setdefault(peer, {})[request] = number

    def _again(self, peer: bytes, request: int) -> None:
        """What is under way is asked for again: where a quorum has gone since, nobody waits for it.

        It may still be settled, and is answered no second time then: who asks anew is told what is.
        """
        roll = self._electorates.roll
        assert roll is not None, "bounded-leasing: something is under way in no log"
        try:
            require_quorum(roll, self._is_down)
        except Refused as refused:
            _, _, action = self._forget(self._serving[peer][request])
            self._refuse(peer, request, action, refused)

    def _refuse(self, peer: bytes, request: int, action: LeaseAction, refused: Refused) -> None:
        verdict = {"NoQuorum": NO_QUORUM, "Busy": BUSY}.get(refused.kind, NOT_ELECTOR)
        self._answer(peer, request, action, LeaseVerdict(verdict, text=refused.message))

    def _forget(self, number: int) -> tuple[bytes, int, LeaseAction]:
        peer, request, action = self._served.pop(number)
        del self._serving[peer][request]
        if not self._serving[peer]:
            del self._serving[peer]
        return peer, request, action

    def settle(self) -> None:
        """Tells what the log made of what was asked."""
        while self._orders.leases:
            done = self._orders.leases.pop(0)
            if done.request not in self._served:
                continue
            peer, request, action = self._forget(done.request)
            (result,) = done.results
            said = _read(action, result)
            since = self._chain.ledger.tenant_since(action.name, said.token)
            self._answer(peer, request, action, msgspec.structs.replace(said, since=since))

    def _answer(self, peer: bytes, request: int, action: LeaseAction, said: LeaseVerdict) -> None:
        if peer == self._me:
            self._tell(AskLease(request, action), said)
        else:
            answer = LeaseAnswer(
                request, said.verdict, said.token, said.ends_ms, said.whose, said.since, said.vector
            )
            self._out.send(peer, answer)

    def check(self) -> None:
        """Asserts the invariants."""
        assert len(self._asked) <= ASKED_LIMIT, "bounded-leasing"
        others = [each for each in self._served.values() if each[0] != self._me]
        assert len(others) <= SERVED_LIMIT, "bounded-leasing"


def _whose(peer: bytes) -> str:
    """What the holders of a peer's leases begin with."""
    return peer.hex() + "/"


def _fault_of(action: LeaseAction, link: bytes) -> str:
    """What no honest peer asks."""
    if not is_reserved(action):
        return "asks for a lease that is not an exclusive task's"
    if isinstance(action, Acquire) and not action.holder.startswith(_whose(link)):
        return "asks for a lease in another's name"
    if getattr(action, "ttl_ms", 0) > TTL_LIMIT_MS:
        return "asks for an exclusive task's lease for too long"
    return ""


def _likeness(answer: LeaseAnswer) -> tuple[str, int, bytes]:
    """What answers must have in common to be alike."""
    return answer.verdict, answer.token if answer.verdict == DONE else 0, answer.vector


def _read(action: LeaseAction, result: Result) -> LeaseVerdict:
    """What the log made of an action."""
    lease = result.lease
    if isinstance(action, Acquire) and lease is not None and lease.holder == action.holder:
        return LeaseVerdict(DONE, lease.token, lease.ends_ms, vector=result.vector)
    if result.is_done:
        ends_ms = lease.ends_ms if lease is not None else 0
        return LeaseVerdict(DONE, result.version, ends_ms, vector=result.vector)
    if result.reason == HELD and lease is not None:
        return LeaseVerdict(HELD, 0, lease.ends_ms, _peer_of(lease.holder))
    return LeaseVerdict(result.reason if result.reason in FINAL else BUSY)


def _peer_of(holder: str) -> bytes:
    """Whose custodian holds a lease; empty where an elector that lies has made the holder up."""
    try:
        peer = bytes.fromhex(holder.partition("/")[0])
    except ValueError:
        return b""
    return peer if len(peer) == PEER_BYTES else b""


def _clock(time_ms: int) -> str:
    """The time of day of a log time."""
    minutes, seconds = divmod(time_ms // 1_000 % DAY_S, 60)
    return f"{minutes // 60:02}:{minutes % 60:02}:{seconds:02} UTC"
