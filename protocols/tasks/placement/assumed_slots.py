"""Finds out how many slots a host has, for the strategies ``direct`` and ``least_loaded``.

They hold no auction, so a leader starts by assuming a few. While tasks are queued and a heartbeat
shows that all attempts at the host have started, it doubles that number. Once some wait there, it
assumes one more than have started.

With `direct` and `least_loaded`, the leader only assumes that it has slots, and its attempts wait
in the host's queue beside those of other leaders. So it sends up to four more if they outrank those
that it has sent, and a full queue takes 16 more that outrank some of its own.
"""

from protocols.tasks.messages import BATCH_LIMIT, Beat
from protocols.tasks.parameters import JOBS_PER_LEADER_LIMIT
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.scheduler import DIRECT_SLOTS


def adjust_assumed_slots(pools: Pools, peer: bytes, beat: Beat) -> None:
    """Correct from a peer's heartbeat how many slots it is assumed to have without an auction.

    The number grows while all attempts there start and more are queued, and shrinks when some wait
    there.
    """
    assumed = [slots for pool in pools.all() if (slots := pool.slots.get(("", peer)))]
    if not assumed:
        return
    waiting = {key.task for key in beat.waiting}
    running = {key.task for key in beat.running}
    for slots in assumed:
        pool = slots.pool
        # The list of waiting attempts may be cut short, so those behind its first are not counted.
        started, wanted = 0, slots.count
        for task in slots.running:
            if task.id in waiting:
                wanted = min(slots.count, max(DIRECT_SLOTS, started + 1))
                break
            started += task.id in running
        else:
            if len(pool.queue) and len(waiting) < BATCH_LIMIT:
                wanted = max(wanted, min(2 * started, JOBS_PER_LEADER_LIMIT))
        if wanted > slots.count:
            pool.hold("", peer, wanted - slots.count, 0)
            pools.touch(pool)
        elif wanted < slots.count:
            pool.drop(slots, slots.count - wanted)
