"""Gets the leases of exclusive tasks from the log, also for peers that are not electors.

An elector puts the requests of its own task leaders into its next order, and trusts its own copy of
the log. Any other peer asks f + 1 electors, each of which submits the action. It trusts an answer
that f + 1 of them give alike, because one of those is honest. Executing an action several times
does no harm: a second acquisition finds the lease held by the same holder, which counts as success,
and a renewal is simply made twice.

An elector does this only for leases named `tasks/…`, and acquires only in the requester's own name.
Any peer may renew a lease, because a partition's new leader inherits the leases of its tasks. A
peer that is not an elector may release or shorten a lease only if it has acquired that lease
itself.

This module has no timers and stores nothing, so the caller repeats its request.

If any peer could release or shorten an inherited lease, a dishonest one could end a lease on which
an attempt relies.

Invariants:
    bounded-leasing: the requests in progress, for this peer and for others, have limits.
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
"""The most of this peer's own lease requests that await electors. The oldest is evicted."""
SERVED_LIMIT = 512
"""The most lease actions that an elector has in progress for other peers."""
SERVED_PER_PEER = 128

DONE, HELD, ENDED, FULL = "done", "held", "ended", "full"
BUSY, NO_QUORUM, NOT_ELECTOR, NOT_YOURS = "busy", "no-quorum", "not-elector", "not-yours"
FINAL = (DONE, HELD, ENDED, FULL)
"""The verdicts that come from the log. An elector gives all others on its own."""
TEXTS = {
    HELD: "another attempt holds the lease {name!r}, or its last holder is not known to have ended",
    ENDED: "the lease {name!r} has ended",
    FULL: "the ordered log has no room for the lease {name!r}",
    BUSY: "the electors are busy; the lease {name!r} is requested again",
    NO_QUORUM: "too few electors are alive to grant the lease {name!r}: start the others again",
    NOT_ELECTOR: "the electors changed; the lease {name!r} is requested from the new ones",
}


ID_SHOWN = 8
"""How many characters of a peer's id a message shows, as in `mesh peers`."""
PEER_BYTES = 32
DAY_S = 24 * 3600


class LeaseVerdict(msgspec.Struct, frozen=True):
    """The outcome of a lease action, on its way into a `LeaseAnswer` or a `LeaseAnswered`."""

    verdict: str
    token: int = 0
    ends_ms: int = 0
    whose: bytes = b""
    text: str = ""
    since: int = 0
    vector: bytes = b""


class LeaseQuestion(msgspec.Struct):
    """A non-elector's pending lease request: the electors asked (`told`), and their answers.

    `turn` selects the electors that the next repetition asks.
    """

    action: LeaseAction
    turn: int
    answers: dict[bytes, LeaseAnswer]
    told: tuple[bytes, ...] = ()


class Leases:
    """Requests task leases for this peer and, at an elector, submits other peers' requests."""

    def __init__(
        self, me: bytes, chain: Chain, orders: Orders, is_down: Callable[[bytes], bool],
        out: Outbox, electorates: Electorates,
    ) -> None:  # fmt: skip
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
        """An index of `_served` by requester, from its request numbers to the local ones."""

    def hear(self, link: bytes, message: LeaseAsk | LeaseAnswer, now: Now) -> None:
        """Handle another peer's `LeaseAsk`, or an elector's `LeaseAnswer` to this peer."""
        if isinstance(message, LeaseAsk):
            self._on_ask(link, message, now)
        else:
            self._on_answer(link, message)

    # Asking.

    def ask(self, command: AskLease) -> None:
        """Submit this peer's lease action to the log, or as a non-elector send it to f + 1."""
        roll = self._electorates.asked
        if roll is not None and self._me in roll.electors:
            self._serve(self._me, command.request, command.action)
            return
        if roll is None:
            text = "this mesh has no electors yet, and an exclusive task needs them"
            self._report(command, LeaseVerdict("no-electorate", text=text))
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
        """Record an elector's answer, and report the outcome once f + 1 answers agree."""
        asked = self._asked.get(message.request)
        roll = self._electorates.asked
        if asked is None or roll is None or link not in asked.told or link not in roll.electors:
            return
        asked.answers[link] = message
        needed = tolerated(len(roll.electors)) + 1
        counts = Counter(_agreement_key(each) for each in asked.answers.values())
        if counts[_agreement_key(message)] < needed:
            return
        alike = [
            each
            for each in asked.answers.values()
            if _agreement_key(each) == _agreement_key(message)
        ]
        del self._asked[message.request]
        ends_ms = min(each.ends_ms for each in alike)
        is_so = [each.whose for each in alike].count(message.whose) >= needed
        told = AskLease(message.request, asked.action)
        whose = message.whose if is_so else b""
        since = max(each.since or each.token for each in alike)
        self._report(
            told,
            LeaseVerdict(message.verdict, message.token, ends_ms, whose, "", since, message.vector),
        )

    def _report(self, asked: AskLease, said: LeaseVerdict) -> None:
        text = said.text or TEXTS.get(said.verdict, "").format(name=asked.action.name)
        if said.verdict == HELD and said.whose:
            text = (
                f"a task of peer {text_id(said.whose)[:ID_SHOWN]} has the lease "
                f"{asked.action.name!r} until {_utc_time(said.ends_ms)}, or had it last and is not "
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
            self._on_repeat(link, message.request)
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
        if (
            not isinstance(action, Renew)
            or held is None
            or held.holder.startswith(_holder_prefix(link))
        ):
            return action
        left_ms = min(held.ends_ms - now.wall_ns // MILLISECOND_NS, TTL_LIMIT_MS)
        return msgspec.structs.replace(action, ttl_ms=max(action.ttl_ms, left_ms))

    def _verdict(self, action: LeaseAction, link: bytes) -> str:
        """Return the verdict that this elector can give without the log, or "" if there is none."""
        if isinstance(action, Acquire):
            return ""
        held = self._chain.ledger.lease(action.name)
        is_harmless = isinstance(action, Renew) and action.ttl_ms >= INHERITED_TTL_LEAST_MS
        if held is not None and held.token == action.token:
            return "" if is_harmless or held.holder.startswith(_holder_prefix(link)) else NOT_YOURS
        # Tokens only grow, so a token that was already issued and is no longer held has ended for
        # good.
        if action.token < self._chain.next_token:
            return ENDED
        # This elector is behind, or a recovery has lost the block. An idle log would never tell.
        return "" if is_harmless else BUSY

    def _serve(self, peer: bytes, request: int, action: LeaseAction) -> None:
        if request in self._serving.get(peer, ()):
            self._on_repeat(peer, request)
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

    def _on_repeat(self, peer: bytes, request: int) -> None:
        """Handle a repeat of a request in progress: refuse it if the quorum has been lost since.

        The log may still execute the action, and it is then not answered a second time. A new
        request learns the lease's actual state.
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
        """Send the results of the lease actions that the log has executed to their requesters."""
        while self._orders.leases:
            done = self._orders.leases.pop(0)
            if done.request not in self._served:
                continue
            peer, request, action = self._forget(done.request)
            (result,) = done.results
            said = _verdict_from(action, result)
            since = self._chain.ledger.tenant_since(action.name, said.token)
            self._answer(peer, request, action, msgspec.structs.replace(said, since=since))

    def _answer(self, peer: bytes, request: int, action: LeaseAction, said: LeaseVerdict) -> None:
        if peer == self._me:
            self._report(AskLease(request, action), said)
        else:
            answer = LeaseAnswer(
                request, said.verdict, said.token, said.ends_ms, said.whose, said.since, said.vector
            )
            self._out.send(peer, answer)

    def check(self) -> None:
        """Assert that the pending and the served requests are within their limits."""
        assert len(self._asked) <= ASKED_LIMIT, "bounded-leasing"
        others = [each for each in self._served.values() if each[0] != self._me]
        assert len(others) <= SERVED_LIMIT, "bounded-leasing"


def _holder_prefix(peer: bytes) -> str:
    """Return the prefix of the holder names under which a peer acquires leases."""
    return peer.hex() + "/"


def _fault_of(action: LeaseAction, link: bytes) -> str:
    """Return why no honest peer would request this lease action, or "" if it is allowed."""
    if not is_reserved(action):
        return "asks for a lease that is not an exclusive task's"
    if isinstance(action, Acquire) and not action.holder.startswith(_holder_prefix(link)):
        return "asks for a lease in another's name"
    if getattr(action, "ttl_ms", 0) > TTL_LIMIT_MS:
        return "asks for an exclusive task's lease for too long"
    return ""


def _agreement_key(answer: LeaseAnswer) -> tuple[str, int, bytes]:
    """Return the fields in which two electors' answers must agree to count as the same."""
    return answer.verdict, answer.token if answer.verdict == DONE else 0, answer.vector


def _verdict_from(action: LeaseAction, result: Result) -> LeaseVerdict:
    """Convert the ledger's result of a lease action to the verdict for its requester."""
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
    """Return the peer id in a holder's name, or b"" if a dishonest elector made the name up."""
    try:
        peer = bytes.fromhex(holder.partition("/")[0])
    except ValueError:
        return b""
    return peer if len(peer) == PEER_BYTES else b""


def _utc_time(time_ms: int) -> str:
    """Format a log time as a time of day in UTC."""
    minutes, seconds = divmod(time_ms // 1_000 % DAY_S, 60)
    return f"{minutes // 60:02}:{minutes % 60:02}:{seconds:02} UTC"
