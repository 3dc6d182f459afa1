"""The commands to the ballots and log machines, and the job that asks a voter's agents."""

from typing import Any

import msgspec

from protocols.sources import Sources
from protocols.voting.ledger import Acquire, Action, Release, Renew


class OpenBallot(msgspec.Struct, frozen=True):
    """Open a ballot. The reply is `BallotOpened`, and later `BallotDecided` or `BallotEnded`.

    Raises `Refused`: NoElectorate, NoQuorum, InvalidBallot, TooLarge, Busy (with a retry time).

    Attributes:
        request: the caller's own number.
        skill, version: the skill that each voter runs to get its answer.
        question: the skill's encoded input.
        rule: the counting rule, in the syntax of `rules.parse_rule`.
        folding: how answers are compared: ``exact``, ``text``, or ``number`` for a median.
        options: the allowed answers, as plain values; empty to allow any.
        voters: how many electors vote; 0 for all.
        close_ms, deadline_ms: the time until voting closes, and until the ballot is given up.
        trace: the W3C trace context that it belongs to.
        grace_ms, extension_ms: as in `Request2`.
        origin: what the voters' tasks inherit, which is passed on unread.
        is_independent: as in `Request3`.
        on: as in `Request4`.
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
    on: str = ""


class CastAnswer(msgspec.Struct, frozen=True):
    """Cast this voter's answer in a ballot: what its skill returned, or why it returned nothing.

    `value` is encoded; empty where there is no answer, and the voter abstains.
    `confidence` is in millionths, -1 where none was stated. Without a value, `is_invalid` says
    that the skill's result had the wrong type, and `is_cut_short` that the skill could not finish.
    `is_outage` adds that a provider's outage was the reason. `sources` are the parties that the
    task has relied on, and `agent` is the one that has run it.
    """

    ballot: bytes
    value: bytes
    confidence: int = -1
    reason: str = ""
    is_invalid: bool = False
    is_cut_short: bool = False
    is_outage: bool = False
    sources: Sources = ()
    agent: str = ""


class EraseBallots(msgspec.Struct, frozen=True):
    """Ask all members to erase the ballots with these marks.

    Repeating the command asks only the members that have not confirmed.
    """

    request: int
    marks: tuple[bytes, ...]


class ReportQueued(msgspec.Struct, frozen=True):
    """Tell the electors that this voter's task still waits for a slot.

    The command is repeated every `ballot.REPORT_NS`.
    """

    ballot: bytes


class AskVoter(msgspec.Struct, frozen=True, gc=False):
    """A job that runs a ballot's skill on this peer's agents. It ends with a `CastAnswer`.

    It may be asked for again after a restart; the same ballot is the same task. Up to
    `extension_ms` of waiting for a slot do not count towards its timeout. `place` is this voter's
    position among the ballot's voters, in the order of the roll.
    """

    ballot: bytes
    skill: str
    version: str
    question: bytes
    timeout_ms: int
    extension_ms: int = 0
    origin: bytes = b""
    is_independent: bool = False
    place: int = 0


class AdoptElectorate(msgspec.Struct, frozen=True):
    """Make the ballots machine use the roll in this bundle, unless it already has a newer one.

    Raises `Refused`: NoElectorate, if this mesh's root has not signed the roll.
    """

    bundle: bytes


class ProposeElectorate(msgspec.Struct, frozen=True):
    """Ask the current electors to finalise a new roll of electors in their log.

    Raises `Refused`: NoElectorate, if this mesh's root has not signed the roll, or the current
    electors are unknown; StaleElectorate, if its epoch is not later than the current one.
    """

    bundle: bytes


class PutInOrder(msgspec.Struct, frozen=True):
    """Submit actions on the strong board to the log. `PutInOrderDone` reports their results.

    The actions are executed one after another, and each has its own result. While no quorum
    answers, there is no reply. The actions may still be executed later, unless `TakeBack` comes in
    time.

    A peer that is not an elector sends them to all electors (`orders.py`).

    Raises `Refused`: NoElectorate, NoQuorum, TooLarge, Reserved, Busy (with a retry time).

    Attributes:
        request: the caller's own number.
        actions: the actions, in the order of execution.
    """

    request: int
    actions: tuple[Action, ...]


class TakeBack(msgspec.Struct, frozen=True):
    """Cancel a `PutInOrder` whose caller has stopped waiting, so that it is never executed.

    Raises `Refused`: OutcomeUnknown, if it was already sent to the electors, which may still
    finalise it.
    """

    request: int


LeaseAction = Acquire | Renew | Release


class AskLease(msgspec.Struct, frozen=True):
    """Acquire, renew or release an exclusive task's lease. The reply is `LeaseAnswered`.

    A reply is not guaranteed, so the caller repeats the request. A peer that is not an elector asks
    f + 1 electors, and a repetition asks a different selection.
    """

    request: int
    action: LeaseAction


class FollowElectorate(msgspec.Struct, frozen=True):
    """Give the log machine a roll that the mesh's root has signed.

    The first roll and a recovery roll take effect at once, and any other once the log has finalised
    it.
    """

    bundle: bytes
