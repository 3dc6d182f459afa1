"""Gives the core numbered commands, and waits for the events that answer them."""

from collections.abc import Callable
from typing import Generic, TypeVar

import msgspec

from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.waits import Happening, TrioWaits, Waits

Answer = TypeVar("Answer")


class PendingRequests(Generic[Answer]):
    """The requests of one service that the core has not answered yet.

    Args:
        driver: the way to the core.
        waits: how to wait; None for trio.
        after: requests are numbered from the next number on.
    """

    def __init__(self, driver: CommandSink, waits: Waits | None, after: int = 0) -> None:
        self._driver = driver
        self._waits = waits or TrioWaits()
        self._number = after
        self._waiting: dict[int, tuple[Happening, list[Answer]]] = {}

    async def ask(self, command_for: Callable[[int], msgspec.Struct]) -> Answer:
        """Submit the command for a new request number, and return its answer.

        Raises:
            Refused: the core has refused the command.
        """
        self._number += 1
        number = self._number
        answered, answers = self._waiting[number] = self._waits.event(), []
        try:
            self._driver.submit(command_for(number))
            self._driver.flush()
            await answered.wait()
        finally:
            del self._waiting[number]
        return answers[0]

    def answer(self, number: int, answer: Answer) -> None:
        """Hand over the answer to a request, unless nobody waits for it."""
        if number in self._waiting:
            answered, answers = self._waiting[number]
            answers.append(answer)
            answered.set()
