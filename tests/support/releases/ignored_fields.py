"""Trailing fields that are written in any mesh version, because the last release skips them.

That release may also drop such a field when it writes the value again, so its default must mean
what that release does. Empty the table when you add a release.
"""

from protocols.blackboard.messages import BoardDigest
from protocols.gossip.messages import MemberRecord
from protocols.tasks.awards import ScoredBid

IGNORED = {
    "board.digest:roles": BoardDigest((), (), b"", roles=b"r" * 8),
    "gossip.member:retention_ms": MemberRecord(
        bytes(32), 1, False, "anna", "tcp://anna:7400", 1, (), b"", retention_ms=86_400_000
    ),
    "protocols.tasks.awards.ScoredBid:error_usd": ScoredBid("anna", "a", "won", error_usd=1),
    "protocols.tasks.awards.ScoredBid:is_error_assumed": ScoredBid(
        "anna", "a", "won", is_error_assumed=True
    ),
    "protocols.tasks.awards.ScoredBid:failing": ScoredBid("anna", "a", "won", failing=1),
}
"""Each field, named as in `INTRODUCED`, with a value in which it is set."""
