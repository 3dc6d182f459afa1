"""Reads the feed of a partition's ended tasks."""

import msgspec

from protocols.machine import SECOND_NS
from protocols.tasks import commands, events
from protocols.tasks.messages import EndsWanted
from protocols.tasks.rows.feeds import FIRST


def ask(made, feed=FIRST, after=0, at="w"):
    """Return the answers that have come within a moment."""
    made.request += 1
    wanted = EndsWanted(made.request, 0, feed, after)
    made[at].command(commands.ReadEnds(wanted))
    made.run(SECOND_NS // 10)
    return [each.told for each in made[at].seen(events.EndsRead) if each.told.wanted == wanted]


def read(made, feed=FIRST, after=0):
    (told,) = ask(made, feed, after)
    return [msgspec.msgpack.decode(each, type=events.EndedRun) for each in told.runs]
