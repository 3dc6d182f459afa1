"""A peer says that it is up only when its clients no longer get local ids, or cannot avoid them."""

import math

import pytest
import trio
import trio.testing

from mesh.runtime.local_server.tasks.key_hints import until_partitions_are_known


class Joining:
    def __init__(self, heard_at):
        self.heard_at = heard_at

    def hint(self, n):
        return "abc" if trio.current_time() >= self.heard_at else self.local_hint()

    def local_hint(self):
        return "local"


@pytest.mark.parametrize(("heard_at", "hint"), [(0, "abc"), (0.3, "abc"), (math.inf, "local")])
def test_a_new_peer_waits_for_the_partitions_unless_it_is_cut_off(heard_at, hint):
    async def first_hint():
        peer = Joining(trio.current_time() + heard_at)
        await until_partitions_are_known(peer)
        return peer.hint(0)

    assert trio.run(first_hint, clock=trio.testing.MockClock(autojump_threshold=0)) == hint
