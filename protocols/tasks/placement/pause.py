"""The pause in which a restored mesh can start: tasks are accepted, but none leaves the gate.

`mesh restore` writes a register into every partition, so the pause survives restarts and
failovers. Nothing else sets it, which makes a repeated or late request to resume harmless.
"""

import msgspec

from protocols.tasks.placement.gate import Gate
from protocols.tasks.rows.partition import Partition

PAUSED = "paused"
"""The name of the register."""


class PauseRequest(msgspec.Struct, frozen=True, array_like=True, tag="restore.pause"):
    """Asks whether a partition is paused, and optionally ends its pause."""

    resume: bool


class PauseState(msgspec.Struct, frozen=True, array_like=True):
    """Whether the partition was paused when the request arrived."""

    is_paused: bool


def answer(gate: Gate, partition: Partition, asked: PauseRequest) -> PauseState:
    """Return whether a partition was paused, and end the pause if `asked.resume` is set.

    The attempts that this allows are sent only after the change is committed.
    """
    is_paused = PAUSED in partition.registers
    if is_paused and asked.resume:
        partition.set_register(PAUSED, None)
        gate.resume(partition.number)
    return PauseState(is_paused)
