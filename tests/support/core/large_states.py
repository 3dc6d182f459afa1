"""Fills the blackboard or the local store of a `Flight`."""

import msgspec

from protocols.blackboard.commands import Edit, WriteBoard
from protocols.tasks.commands import SubmitTasks, TaskSpec
from tests.support.core.flight import Flight

SETTLING_ROUNDS = 400


def settle(flight: Flight) -> None:
    """Run until the core leads its partition and may write to its blackboard."""
    for _ in range(SETTLING_ROUNDS):
        flight.round()


def fill_board(flight: Flight, keys: int, size: int, together: int = 100) -> None:
    """Put so many keys, with values of about `size` bytes."""
    for first in range(0, keys, together):
        edits = [
            Edit(f"s/{number}", "put", msgspec.msgpack.encode(str(number).ljust(size)))
            for number in range(first, first + together)
        ]
        flight.core.submit(WriteBoard(first, tuple(edits)), flight.now)
        if first % 100 == 0:
            flight.round()
    flight.round()


def fill_local_store(flight: Flight, tasks: int, size: int) -> None:
    """Submit so many calls, in thousands. They stay open, because no time passes."""
    for first in range(0, tasks, 1000):
        texts = [{"text": str(number).ljust(size)} for number in range(first, first + 1000)]
        specs = [TaskSpec("echo", msgspec.Raw(msgspec.msgpack.encode(each))) for each in texts]
        command = SubmitTasks(first + 1, tuple(specs), is_awaited=True, is_local=True)
        flight.core.submit(command, flight.now)
        flight.core.recorded(flight.core.take_records()[-1].number)
        flight.core.take_outward()
