"""The messages between replicas, and the checks that need nothing but the message.

The host adds the group, the sender and the receiver. Messages may be lost, duplicated,
delayed and reordered.
"""

from protocols.raft.storage import Entry, Snapshot
from protocols.wire import CountField, Message


class VoteRequest(Message, frozen=True, tag="raft.vote_request"):
    """RequestVote (paper figure 2).

    Attributes:
        term: the candidate's term. In a pre-vote, the term that it would campaign in.
        last_index: the index of the candidate's last entry.
        last_term: the term of that entry.
        pre_vote: the sender only asks whether it would get the vote (thesis 9.6).
        transfer: the leader asked for this election, so its lease does not apply (thesis 4.2.3).
    """

    term: CountField
    last_index: CountField
    last_term: CountField
    pre_vote: bool = False
    transfer: bool = False


class VoteResponse(Message, frozen=True, tag="raft.vote_response"):
    """The reply to a `VoteRequest`.

    A grant carries the term of the request, and a refusal carries the sender's own term.
    """

    term: CountField
    granted: bool
    pre_vote: bool = False


class Append(Message, frozen=True, tag="raft.append"):
    """AppendEntries (paper figure 2).

    `match_index` is what the receiver had acknowledged in this term when the message was
    sent. It serves only to notice a disk that has lost entries.
    """

    term: CountField
    previous_index: CountField
    previous_term: CountField
    entries: tuple[Entry, ...]
    commit_index: CountField
    match_index: CountField


class AppendAccepted(Message, frozen=True, tag="raft.append_accepted"):
    """A follower's acknowledgement that it has durably stored the leader's log up to `index`."""

    term: CountField
    index: CountField


class AppendRejected(Message, frozen=True, tag="raft.append_rejected"):
    """A follower's reply that its log lacks the entry that precedes those of an `Append`.

    Attributes:
        term: the sender's term.
        index: the `previous_index` of the rejected message.
        hint_index: the highest index at which the two logs can still agree.
        hint_term: the term of the sender's entry at that index.
        match_index: the `match_index` of the rejected message.
    """

    term: CountField
    index: CountField
    hint_index: CountField
    hint_term: CountField
    match_index: CountField


class Heartbeat(Message, frozen=True, tag="raft.heartbeat"):
    """The leader's periodic message that it still leads. It has no entries and no log check.

    Attributes:
        term: the leader's term.
        commit_index: the leader's commit index, capped at what the receiver has acknowledged.
        read_round: the latest round of reads that the leader has started (thesis 6.4).
    """

    term: CountField
    commit_index: CountField
    read_round: CountField


class HeartbeatResponse(Message, frozen=True, tag="raft.heartbeat_response"):
    """A follower's reply to a `Heartbeat`, which echoes the heartbeat's read round.

    A replica also sends it, with round 0, to tell a stale leader of a newer term.
    """

    term: CountField
    read_round: CountField


class TimeoutNow(Message, frozen=True, tag="raft.timeout_now"):
    """The leader asks the receiver to start an election at once (thesis 3.10)."""

    term: CountField


class InstallSnapshot(Message, frozen=True, tag="raft.install_snapshot"):
    """The metadata of a snapshot that the hosts have transferred, with the leader's term."""

    term: CountField
    snapshot: Snapshot


RaftMessage = (
    VoteRequest
    | VoteResponse
    | Append
    | AppendAccepted
    | AppendRejected
    | Heartbeat
    | HeartbeatResponse
    | TimeoutNow
)


def find_flaw(message: RaftMessage | InstallSnapshot) -> str | None:
    """Return why no correct replica can have sent the message, or None if it is well formed."""
    # A replica that has never seen a term may still have to refuse a pre-vote.
    if message.term < 1 and not (isinstance(message, VoteResponse) and not message.granted):
        return "its term is below 1"
    match message:
        case Append():
            return _find_append_flaw(message)
        case AppendRejected():
            if not _is_position(message.hint_index, message.hint_term, message.term):
                return "its hint names an impossible entry"
            if max(message.hint_index + 1, message.match_index) > message.index:
                return "its hint or match index lies beyond the rejected entry"
        case VoteRequest():
            if not _is_position(message.last_index, message.last_term, message.term - 1):
                return "the candidate's last entry is impossible"
        case InstallSnapshot(snapshot=snapshot):
            if not _is_position(snapshot.index, snapshot.term, message.term):
                return "the snapshot ends at an impossible entry"
            if not snapshot.configuration.is_valid:
                return "the snapshot's configuration is invalid"
    return None


def _find_append_flaw(message: Append) -> str | None:
    index, term = message.previous_index, message.previous_term
    if not _is_position(index, term, message.term):
        return "its previous entry is impossible"
    if message.match_index > index:
        return "its match index lies beyond its previous entry"
    term = max(term, 1)
    for entry in message.entries:
        index += 1
        if entry.index != index:
            return "its entries are not consecutive"
        if not term <= entry.term <= message.term:
            return "the terms of its entries are out of order"
        if entry.configuration is not None and not entry.configuration.is_valid:
            return "it holds an invalid configuration"
        term = entry.term
    return None


def _is_position(index: int, term: int, highest_term: int) -> bool:
    """Whether a log whose terms are at most `highest_term` can end at this index and term."""
    return index == term == 0 or (index > 0 and 0 < term <= highest_term)
