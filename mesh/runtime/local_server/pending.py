"""Gives the core numbered commands, and waits for the events that answer them."""

from collections.abc import Callable, Iterable
from typing import Generic, TypeVar

import msgspec

from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.waits import Happening, TrioWaits, Waits

Answer = TypeVar("Answer")


class PendingRequests(Generic[Answer]):
    """Gives the core a service's numbered commands, and waits for the events that answer them.

    Args:
        driver: Takes the commands for the core.
        waits: Provides the events to wait for. None means trio's.
        after: Requests are numbered from the next number on.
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
        return (await self.ask_all((command_for,)))[0]

    async def ask_all(self, commands: Iterable[Callable[[int], msgspec.Struct]]) -> list[Answer]:
        """Submit several numbered commands at once, and return their answers in the same order."""
        mine: dict[int, tuple[Happening, list[Answer]]] = {}
        try:
            for command_for in commands:
                self._number += 1
                mine[self._number] = self._waiting[self._number] = self._waits.event(), []
                self._driver.submit(command_for(self._number))
            self._driver.flush()
            for answered, _ in mine.values():
                await answered.wait()
        finally:
            for number in mine:
                del self._waiting[number]
        return [answers[0] for _, answers in mine.values()]

    def answer(self, number: int, answer: Answer) -> None:
        """Hand over the answer to a request, unless nobody waits for it."""
        if number in self._waiting:
            answered, answers = self._waiting[number]
            answers.append(answer)
            answered.set()
