"""Guards of tasks on the partitions: commits, failovers, local stores and what clients are told."""

from typing import Any
from unittest.mock import patch

import msgspec

from protocols.tasks.ids import LOCAL
from protocols.tasks.local_store.imports import Imports
from protocols.tasks.local_store.promotion import Promotion
from protocols.tasks.messages import NOT_HERE, UNKNOWN
from protocols.tasks.paging.pager import Pager
from protocols.tasks.paging.recovery import Recovery
from protocols.tasks.records import TaskSnapshot
from protocols.tasks.requests import submissions
from protocols.tasks.routing.leaders import Leaders
from protocols.tasks.routing.result_watches import ResultWatches
from protocols.tasks.rows.led_partitions import LedPartitions
from protocols.tasks.state import commit_outbox
from protocols.tasks.state.task import Task
from simulations.mutants.patches import Mutant, Patch, Patches, nothing


def _loads_without(**missing: Any) -> Patch:
    restore = Recovery.restore

    def forgetful(self: Recovery, kept: TaskSnapshot, partition: int, *more: Any) -> Task:
        is_row = partition != LOCAL
        return restore(
            self, msgspec.structs.replace(kept, **missing) if is_row else kept, partition, *more
        )

    return patch.object(Recovery, "restore", forgetful)


def _anybody_denies() -> Patch:
    locate = LedPartitions.locate

    def rash(self: LedPartitions, *arguments: Any, **more: Any) -> Task | int:
        found = locate(self, *arguments, **more)
        return UNKNOWN if found == NOT_HERE else found

    return patch.object(LedPartitions, "locate", rash)


def _awaited_keys_stay_local() -> Patch:
    return Patches(
        patch.object(submissions, "drawn_hint", lambda key: "aaa"),
        # Its id names no peer, which would keep it out of the local stores too.
        patch.object(Leaders, "may_keep_here", lambda *_: True),
    )


def _takes_loss_for_commit() -> Patch:
    lose = commit_outbox.CommitOutbox.lose

    def release(self: commit_outbox.CommitOutbox, partition: int) -> list[str]:
        self.committed(partition, self.last(partition), 3, 0)
        return lose(self, partition)

    return patch.object(commit_outbox.CommitOutbox, "lose", release)


_FAILOVERS = ("one-partition", "custody-brief")

REPLICATION_MUTANTS = (
    Mutant(
        "effects leave before their commit",
        lambda: patch.object(commit_outbox, "_waits", lambda effect: False),
        _FAILOVERS,
    ),
    Mutant(
        "a deposed leader says what it never committed",
        _takes_loss_for_commit,
        _FAILOVERS,
    ),
    Mutant("a new leader forgets steps", lambda: _loads_without(steps=()), _FAILOVERS),
    Mutant("a new leader forgets ends", lambda: _loads_without(end=None), _FAILOVERS),
    Mutant("a new leader forgets attempts", lambda: _loads_without(history=()), _FAILOVERS),
    Mutant(
        "a leader forgets the tasks that it has paged out",
        lambda: patch.object(LedPartitions, "paged_out", nothing),
        ("single",),
    ),
    Mutant(
        "a queue on disk is never fetched",
        lambda: patch.object(Pager, "page_in", nothing),
        ("single",),
    ),
    Mutant("a peer that does not lead denies a task", _anybody_denies, _FAILOVERS),
    Mutant("a caller's key takes the fast path", _awaited_keys_stay_local, _FAILOVERS),
    Mutant(
        "what is on one disk is said to be replicated",
        lambda: patch.object(Leaders, "copies", lambda self, partition: 3),
        ("single", "cut-off"),
    ),
    Mutant(
        "an unknown outcome is called a refusal",
        lambda: patch.object(submissions, "UNCONFIRMED", submissions.UNAVAILABLE),
        ("cut-off-restarts",),
    ),
    Mutant(
        "a local store keeps its tasks",
        lambda: patch.object(Promotion, "put_off", nothing),
        ("cut-off-restarts",),
    ),
    Mutant(
        "a leader imports nothing",
        lambda: patch.object(Imports, "chunk", nothing),
        ("cut-off",),
    ),
    Mutant(
        "a call that is lost with its leader is not submitted again",
        lambda: patch.object(ResultWatches, "keep_spec", nothing),
        ("quick-restarts",),
    ),
)
