"""A turn whose wait for its key was cut short does not go on beside another turn."""

import asyncio
from contextlib import suppress

import pytest

from mesh import Refused
from mesh.local.messages import Keep, KeptStep
from tests.support.frameworks.turns import Turn, TurnPort


def test_no_step_starts_after_the_wait_for_the_key_was_cancelled():
    paid, handlers = [], []

    class BusyActor(TurnPort):
        def send(self, message):
            if isinstance(message, Keep) and message.kind in ("release", "acquire"):
                place, kind = message.place, message.kind
                turn.steps[place] = KeptStep(place=place, kind=kind, label=kind, state="open")
                if kind == "release":
                    turn.end(place)
                else:
                    handlers[0].cancel()  # This is what `asyncio.timeout` does.
            super().send(message)

    async def pay():
        paid.append(True)

    async def refund(ctx):
        handlers.append(asyncio.current_task())
        with suppress(asyncio.CancelledError):
            async with ctx.actor.released():
                pass
        handlers[0].uncancel()
        await ctx.step(pay)

    turn = Turn(refund)
    turn.port = BusyActor
    with pytest.raises(Refused, match="inside"):
        turn.run()
    assert not paid
