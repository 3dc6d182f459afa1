"""The effects of one step, collected in order by the parts of a machine."""

import msgspec

from protocols.effects import Blame, Broadcast, Effect, Emit, Perform, Persist, Send


class Outbox:
    """What the step that is being made asks of the world; one for all parts of a machine."""

    __slots__ = ("_effects",)

    def __init__(self) -> None:
        self._effects: list[Effect] = []

    def send(
        self, to: bytes, message: msgspec.Struct, *, prompt: bool = False, ahead: bool = False
    ) -> None:
        """A message to one peer, after this step's records; see `effects.Send`."""
        self._effects.append(Send(to, message, prompt, ahead))

    def broadcast(self, message: msgspec.Struct, *, prompt: bool = False) -> None:
        """A message to every member."""
        self._effects.append(Broadcast(message, prompt))

    def persist(self, record: msgspec.Struct, *, sync: bool = False) -> None:
        """A durable record; `sync` where a power cut must not undo it."""
        self._effects.append(Persist(record, sync))

    def emit(self, event: msgspec.Struct) -> None:
        """An event for whoever listens."""
        self._effects.append(Emit(event))

    def blame(self, peer: bytes, offence: str, *evidence: bytes) -> None:
        """A peer broke the protocol; `evidence` is what a third party can check."""
        self._effects.append(Blame(peer, offence, evidence))

    def perform(self, job: msgspec.Struct) -> None:
        """Work outside the machine."""
        self._effects.append(Perform(job))

    @property
    def is_empty(self) -> bool:
        """Whether there is no effect to take."""
        return not self._effects

    def take(self) -> tuple[Effect, ...]:
        """The effects since the last call."""
        if not self._effects:
            return ()
        effects = tuple(self._effects)
        self._effects.clear()
        return effects
