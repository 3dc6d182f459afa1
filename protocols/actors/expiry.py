"""Expires idle actors, and has the memory that actors have discarded deleted."""

from protocols.machine import Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.expiry.discarded import DiscardedRows
from protocols.tasks.expiry.sweeper import Sweeper
from protocols.tasks.parameters import NEVER
from protocols.tasks.rows.partition import Partition

ACTORS_PER_STEP = 64


class ActorExpiry(Sweeper):
    """Empties the memory of the actors that have been idle for too long, in batches."""

    awaits_commits = True

    def __init__(self, context: LeaderContext, discarded: DiscardedRows) -> None:
        super().__init__(context)
        self._discarded = discarded

    def actors_changed(self, led: Partition, now: Now) -> None:
        """Schedule the expiries and deletions that the changes of a partition's actors need."""
        actors = led.actors
        if actors.new_expiry_wall_ns < NEVER:
            self.watch(led.number, actors.new_expiry_wall_ns, now)
        if actors.has_discarded:
            self._discarded.watch(led.number, 0, now)
        actors.new_expiry_wall_ns, actors.has_discarded = NEVER, False

    def _next_expiry(self, led: Partition, now: Now) -> int:
        return min([time for time, _ in led.actors.expiries(1)], default=NEVER)

    def _delete_portion(self, led: Partition, now: Now) -> None:
        actors, wall = led.actors, now.certain_wall_ns
        for time, address in actors.expiries(ACTORS_PER_STEP):
            if time <= wall:
                actor = actors.get(address)
                if 0 < actor.expires_wall_ns <= wall:
                    actors.forget_memory(actor)
                actors.move_expiry(address, actor, 0)
                actors.put(address, actor)
        self.actors_changed(led, now)
