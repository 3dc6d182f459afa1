"""What replicas are seen to do, and which of those facts cannot both occur in one run.

Facts are never forgotten, so a property is checked over a run's whole history: a leader that
crashed long ago still clashes with a second leader of its term.
"""

import enum

from msgspec import Struct

from protocols.raft.storage import Entry


class Led(Struct, frozen=True):
    """A replica became the leader of a term, with this log."""

    replica: bytes
    term: int
    log: tuple[Entry, ...]


class Held(Struct, frozen=True):
    """Some replica's log began with these entries."""

    log: tuple[Entry, ...]


class Committed(Struct, frozen=True):
    """Some replica in this term took these entries as committed, or applied them."""

    term: int
    log: tuple[Entry, ...]
    by_leader: bool


class Failed(Struct, frozen=True):
    """A single step broke a rule: it raised, accused a correct replica, or the like."""

    rule: str
    detail: str


class Situation(enum.Enum):
    """Something that a search may be required to reach."""

    LOST_WRITE = "a crash loses an unsynced write"
    TWO_WRITES = "two writes are in flight"
    GAVE_UP = "a candidate loses its election"
    DEPOSED = "a leader learns of a later term"
    OVERWRITTEN = "an entry is overwritten"
    PROPOSAL_COMMITTED = "a proposal is committed"
    INHERITED_COMMIT = "a leader commits entries of an earlier term"
    JOINT_ELECTION = "a leader is elected in a joint configuration"
    CHANGE_UNDONE = "a configuration is overwritten"
    CHANGE_COMMITTED = "the last configuration is committed"
    LEADER_REMOVED = "a leader commits its own removal and steps down"
    OUTSIDER_ELECTED = "a leader is elected outside its own configuration"
    DELETED = "a removed replica is deleted"
    NEWCOMER_VOTED = "a replica that started empty grants a vote"
    NEWCOMER_ELECTED = "a replica that started empty is elected"
    SNAPSHOT_INSTALLED = "a snapshot is installed"
    SPARE_BYPASSED = "an entry is committed that a spare has not been sent"
    SPARE_RELEASED = "a spare is sent the entries that were collected for it"
    TRANSFERRED = "a replica campaigns at its leader's request"


def find_clash(one, other):
    """Return the property that two facts break together, and how, or None."""
    return _find_ordered_clash(one, other) or _find_ordered_clash(other, one)


def _find_ordered_clash(one, other):
    match one, other:
        case Led(), Led() if one.term == other.term and one != other:
            names = f"{one.replica.decode()} and {other.replica.decode()}"
            return "raft-election-safety", f"{names} both lead term {one.term}"
        case Held(), Held() if _end(one.log) == _end(other.log) and one != other:
            logs = f"{describe_log(one.log)} and {describe_log(other.log)}"
            return "raft-log-matching", f"{logs} end at the same index and term but differ"
        case Committed(), Led() if one.term < other.term and not _begins(other.log, one.log):
            return "raft-leader-completeness", (
                f"{describe_log(one.log)} is committed in term {one.term}, but "
                f"{other.replica.decode()} leads term {other.term} with {describe_log(other.log)}"
            )
        case Committed(), Committed() if len(one.log) == len(other.log) and one.log != other.log:
            logs = f"{describe_log(one.log)} and {describe_log(other.log)}"
            return "raft-state-machine-safety", f"{logs} are both committed"
    return None


def _end(log):
    return len(log), log[-1].term


def _begins(log, prefix):
    return log[: len(prefix)] == prefix


def describe_log(entries):
    """Show entries as index/term, each followed by its data or its voters."""
    return f"[{', '.join(map(_describe_entry, entries))}]"


def _describe_entry(entry):
    words = [f"{entry.index}/{entry.term}"]
    if entry.data:
        words.append(f'"{entry.data.decode()}"')
    if (members := entry.configuration) is not None:
        halves = [b"".join(half).decode() for half in (members.outgoing, members.voters) if half]
        words.append(f"voters {' and '.join(halves)}")
        if members.learners:
            words.append(f"learners {b''.join(members.learners).decode()}")
    return " ".join(words)
