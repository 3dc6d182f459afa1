"""What ballots and the ordered log are told, and what they ask of their own peer."""

from typing import Any

import msgspec

from protocols.sources import Sources
from protocols.voting.ledger import Acquire, Action, Release, Renew


class OpenBallot(msgspec.Struct, frozen=True):
    """Ask the electorate. Answered by `BallotOpened`, then `BallotDecided` or `BallotEnded`.

    Raises `Refused`: NoElectorate, NoQuorum, InvalidBallot, TooLarge, Busy (with a retry time).

    Attributes:
        request: the caller's own number.
        skill, version: what each voter runs to have an answer.
        question: the skill's encoded input.
        rule: as `rules.parse_rule` has it.
        folding: ``exact``, ``text``, or ``number`` for a median.
        options: what may be answered, as plain values; empty for anything.
        voters: how many electors vote; 0 for all.
        close_ms, deadline_ms: when voters stop waiting, and when all give up.
        trace: the W3C trace context that it belongs to.
        grace_ms, extension_ms: as in `Request2`. They have no effect before its mesh version.
        origin: what the voters' tasks inherit, which is passed on unread.
        is_independent: as in `Request3`. It is refused before that request's mesh version.
    """

    request: int
    skill: str
    version: str
    question: bytes
    rule: str = "majority"
    folding: str = "text"
    options: tuple[Any, ...] = ()
    voters: int = 0
    close_ms: int = 60_000
    deadline_ms: int = 90_000
    trace: str = ""
    grace_ms: int = 0
    extension_ms: int = 0
    origin: bytes = b""
    is_independent: bool = False


class CastAnswer(msgspec.Struct, frozen=True):
    """This voter's own answer to a ballot: what its skill returned, or why there is none.

    `value` is encoded; empty where there is no answer, and the voter abstains.
    `confidence` is in millionths, -1 where none was stated. Without a value, `is_invalid` says
    that the skill's result had the wrong type, and `is_cut_short` that the skill could not finish.
    `is_outage` adds that a provider's outage was the reason. `sources` are the parties that the
    task has relied on.
    """

    ballot: bytes
    value: bytes
    confidence: int = -1
    reason: str = ""
    is_invalid: bool = False
    is_cut_short: bool = False
    is_outage: bool = False
    sources: Sources = ()


class EraseBallots(msgspec.Struct, frozen=True):
    """Has all members erase the ballots with these marks. A repetition asks only the silent."""

    request: int
    marks: tuple[bytes, ...]


class ReportQueued(msgspec.Struct, frozen=True):
    """This voter's task still waits for a slot. It is repeated every `ballot.REPORT_NS`."""

    ballot: bytes


class AskVoter(msgspec.Struct, frozen=True, gc=False):
    """A job: have this peer's own agents answer. Its end comes back as `CastAnswer`.

    It may be asked for again after a restart; the same ballot is the same task. Up to
    `extension_ms` of waiting for a slot do not count towards its timeout.
    """

    ballot: bytes
    skill: str
    version: str
    question: bytes
    timeout_ms: int
    extension_ms: int = 0
    origin: bytes = b""
    is_independent: bool = False


class AdoptElectorate(msgspec.Struct, frozen=True):
    """The electorate as the mesh's root has signed it; an older one is ignored.

    Raises `Refused`: NoElectorate, where it is not signed by this mesh's root.
    """

    bundle: bytes


class ProposeElectorate(msgspec.Struct, frozen=True):
    """A later electorate, for the electors of today to put into their log.

    Raises `Refused`: NoElectorate, where it is not signed by this mesh's root, or nobody knows
    who decides today; StaleElectorate, where its epoch is not later than today's.
    """

    bundle: bytes


class PutInOrder(msgspec.Struct, frozen=True):
    """Actions for the strong part of the board, answered by `PutInOrderDone` in time.

    They are carried out one after another; each has its own result. Where no quorum answers,
    nothing is answered, and they may be carried out later, unless `TakeBack` comes in time.

    A peer that is no elector asks all electors (`orders.py`).

    Raises `Refused`: NoElectorate, NoQuorum, TooLarge, Reserved, Busy (with a retry time).

    Attributes:
        request: the caller's own number.
        actions: in their order.
    """

    request: int
    actions: tuple[Action, ...]


class TakeBack(msgspec.Struct, frozen=True):
    """Nobody waits for `PutInOrder` any more: it is not to be carried out.

    Raises `Refused`: OutcomeUnknown, where others have been told of it and may settle it yet.
    """

    request: int


LeaseAction = Acquire | Renew | Release


class AskLease(msgspec.Struct, frozen=True):
    """A lease for an exclusive task, answered by `LeaseAnswered`, sooner or later or never.

    A peer that is no elector asks electors. The same request once more asks others, too.
    """

    request: int
    action: LeaseAction


class FollowElectorate(msgspec.Struct, frozen=True):
    """The electorate of the log, as the mesh's root has signed it."""

    bundle: bytes
