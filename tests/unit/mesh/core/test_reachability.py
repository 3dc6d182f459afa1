"""What the machines hear when links break and open."""

from mesh.core.commands import LinkClosed
from mesh.core.reachability import WORKING, Reachability
from mesh.core.routing import BOARD, GOSSIP, LOG, PARTITIONS, VOTING
from protocols.signals import MemberUp

PEER = bytes(32)
UP = MemberUp(PEER, "peer", "door", 1, 1, (), ())


def told(reachability: Reachability) -> set[str]:
    """Who hears that nobody answers at the peer's door."""
    return {name for name, _ in reachability.link_closed(LinkClosed(PEER, refused=True))}


def test_machines_that_assign_work_hear_of_every_refused_dial_and_the_others_once() -> None:
    reachability = Reachability()
    reachability.observe(UP)
    assert told(reachability) == {GOSSIP, *WORKING, BOARD, VOTING, LOG, PARTITIONS}
    assert told(reachability) == {GOSSIP, *WORKING}
    reachability.observe(UP)  # gossip has new word of it, and all take it for alive
    assert told(reachability) == {GOSSIP, *WORKING, BOARD, VOTING, LOG, PARTITIONS}


def test_a_link_that_opens_brings_a_peer_back_once() -> None:
    reachability = Reachability()
    reachability.observe(UP)
    assert reachability.link_opened(PEER) == []
    told(reachability)
    assert reachability.link_opened(PEER)
    assert reachability.link_opened(PEER) == []
