"""What the partitions know about the peers that are up."""

from protocols.partitions.membership.members import Members
from protocols.signals import MemberUp


def test_a_peer_that_was_first_announced_without_a_name_gets_its_name():
    members, peer = Members(revoked=()), bytes(32)
    for name in ("", "peer-3"):
        members.note_up(MemberUp(peer, name, "tcp://127.0.0.1:1", 0, 1, (), ()), 0)
    assert members.up[peer].name == "peer-3"
