"""Chooses the checkpoints of a thread that remain when it is pruned, or runs are deleted."""

from collections.abc import Sequence
from typing import NamedTuple

from langgraph.checkpoint.base import Checkpoint, CheckpointMetadata


class Outline(NamedTuple):
    """What is known of a checkpoint without decoding the graph's state.

    Attributes:
        run_id: The ``run_id`` of its metadata, or "".
        deltas: The `DeltaChannel`s whose values are rebuilt from the writes of its ancestors.
    """

    namespace: str
    id: str
    parent: str | None
    run_id: str
    deltas: list[str]


def outline_of(
    namespace: str, parent: str | None, checkpoint: Checkpoint, metadata: CheckpointMetadata
) -> Outline:
    """Describes a checkpoint that has all its values."""
    deltas = [
        name
        for name in metadata.get("counters_since_delta_snapshot") or ()
        if name in checkpoint["channel_versions"] and name not in checkpoint["channel_values"]
    ]
    return Outline(namespace, checkpoint["id"], parent, str(metadata.get("run_id") or ""), deltas)


def remaining(outlines: Sequence[Outline], run_ids: Sequence[str] | None) -> set[tuple[str, str]]:
    """Returns the namespaces and ids of the checkpoints to keep, with the ancestors they need.

    Args:
        outlines: All checkpoints of a thread, oldest first.
        run_ids: The runs to delete. With None, the newest checkpoint of each namespace is kept.
    """
    if run_ids is None:
        wanted = list({each.namespace: each for each in outlines}.values())
    else:
        wanted = [each for each in outlines if not each.run_id or each.run_id not in run_ids]
    needs = {(each.namespace, each.id): set(each.deltas) for each in wanted}
    for each in reversed(outlines):
        channels = needs.get((each.namespace, each.id), set()).intersection(each.deltas)
        if channels and each.parent:
            needs.setdefault((each.namespace, each.parent), set()).update(channels)
    return set(needs)
