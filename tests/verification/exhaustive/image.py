"""Turns a `Replica` into a hashable value and back. Only this file knows its private fields.

An image holds every slot, including any that is added later, with these exceptions.

- Times are left out. A thawed replica has no lease, and its timers expire when the host says
  so. A lease only makes a replica ignore a message, which the search covers as a loss. Of the
  spares' period, only whether there is one is kept.
- Writes are numbered from the oldest one in flight, so that the numbers stay finite.
- Unless `tracks_activity` is set, every follower counts as active until the leader's timer
  expires, and then as silent. The leader may therefore step down at any moment.
"""
# ruff: noqa: SLF001

from collections import deque
from operator import attrgetter

from protocols.raft.log import Log, _PendingWrite
from protocols.raft.progress import Progress
from protocols.raft.replica import Replica

NOW = 0
"""The time of every step but a timeout."""


class NoChance:
    """Stands in for the random generator, which only draws timeouts."""

    def randrange(self, limit):
        return 0


def _copiers(cls, *special):
    """Return functions that read and assign all slots of a class but the special ones."""
    assert set(special) <= set(cls.__slots__), f"{cls.__name__} has lost a slot"
    names = [name for name in cls.__slots__ if name not in special]
    # One compiled assignment is several times faster than a loop over setattr.
    scope = {}
    exec(f"def assign(it, values): {', '.join(f'it.{name}' for name in names)} = values", scope)
    return attrgetter(*names), scope["assign"]


_read_replica, _assign_replica = _copiers(
    Replica,
    *("_deadline_ns", "_lease_end_ns", "_timeout_ns", "_transfer_deadline_ns", "_spares_due_ns"),
    *("_rng", "_settings", "_log", "_messages", "_events", "_held", "_votes", "_followers"),
)
_read_log, _assign_log = _copiers(
    Log,
    *("_next_write", "_hard_state_write", "_snapshot_write"),
    *("_store", "_configurations", "_unsynced", "_pending"),
)
_read_progress, _assign_progress = _copiers(Progress, "last_heard_ns", "is_active", "_inflight")


def freeze(replica, tracks_activity):
    """Return the image of a replica whose output has been taken."""
    assert not replica.has_output
    log = replica._log
    done = log._next_write - 1 - len(log._pending)
    return (
        (_read_replica(replica), replica._spares_due_ns is not None),
        frozenset([((key[0] - done, *key[1:]), each) for key, each in replica._held.items()]),
        frozenset(replica._votes.items()),
        tuple(
            [
                (
                    follower,
                    _read_progress(progress),
                    progress.is_active or not tracks_activity,
                    tuple(progress._inflight),
                )
                for follower, progress in replica._followers.items()
            ]
        ),
        _read_log(log),
        max(log._hard_state_write - done, 0),
        max(log._snapshot_write - done, 0),
        tuple(log._configurations),
        tuple(log._unsynced),
        tuple([(write.last_index, write.snapshot) for write in log._pending]),
    )


def thaw(image, store, settings):
    """Return a replica that behaves like the frozen one. Its oldest write in flight is 1."""
    replica, log = Replica.__new__(Replica), Log.__new__(Log)
    (slots, has_period), held, votes, followers, log_slots, *log_rest = image
    log._hard_state_write, log._snapshot_write, configurations, unsynced, pending = log_rest
    _assign_log(log, log_slots)
    log._store, log._configurations, log._unsynced = store, list(configurations), list(unsynced)
    log._pending = deque([_PendingWrite(number, *each) for number, each in enumerate(pending, 1)])
    log._next_write = len(pending) + 1
    _assign_replica(replica, slots)
    replica._log, replica._settings, replica._rng = log, settings, NoChance()
    replica._messages, replica._events = [], []
    replica._held, replica._votes, replica._followers = dict(held), dict(votes), {}
    replica._lease_end_ns = NOW
    replica._spares_due_ns = NOW + settings.spare_delay_ns if has_period else None
    replica._timeout_ns = settings.election_timeout_ns
    replica._deadline_ns = NOW + settings.election_timeout_ns
    # A transfer that runs out of time is cancelled, and the host can cancel it at any moment.
    replica._transfer_deadline_ns = replica._deadline_ns + 1
    for follower, progress_slots, is_active, inflight in followers:
        progress = replica._followers[follower] = Progress.__new__(Progress)
        _assign_progress(progress, progress_slots)
        progress.last_heard_ns, progress.is_active = None, is_active
        progress._inflight = deque(inflight)
    return replica
