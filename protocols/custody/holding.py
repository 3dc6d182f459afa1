"""Who holds a shard next: what its custodian changes, one step at a time.

Newcomers catch up first. Then the holder that they replace leaves, and then they have a vote.
"""

from collections.abc import Iterable

from protocols.custody.messages import Members
from protocols.custody.parameters import CustodyParameters
from protocols.custody.peers import Peers
from protocols.custody.raft import Group
from protocols.machine import Instant


class Holding:
    """Decides for the groups that one peer leads.

    Attributes:
        host: where this peer is.
    """

    def __init__(self, me: bytes, peers: Peers, parameters: CustodyParameters) -> None:
        self._me = me
        self._peers = peers
        self._parameters = parameters
        self.host = ""

    def next_members(self, group: Group, now: Instant) -> Members | None:
        """The members after the next change; None where nothing is to change, or can."""
        members = group.members
        lost = [peer for peer in members.all if self._is_lost(group, peer, now)]
        for peer in lost:
            if peer in members.learners or self._peers.is_gone(peer):
                return _without(members, peer)
        ready = [peer for peer in members.learners if _is_ready(group, peer)]
        # From one vote to three at once, or nearly: of two neither may be missing.
        is_alone = len(members.voters) == 1
        if len(ready) >= (min(2, self._parameters.holders - 1) if is_alone else 1):
            return self._with_vote(group, self._first(group, ready), lost)
        changed = self._with_another(group, lost, now)
        if changed is None and group.ends_with_removal:
            # The commit index is not stored. Repeating the members proves after a restart that
            # the removal was committed, so that no election waits for the peer that left.
            return members
        return changed

    def _is_lost(self, group: Group, peer: bytes, now: Instant) -> bool:
        """Whether a holder is to be replaced: away for long, leaving, or not keeping up."""
        if peer == self._me:
            return False
        since = now - self._parameters.replace_ns
        progress = group.others[peer]
        if progress.heard < since or (progress.current_since is None and progress.moved < since):
            self._peers.avoid(peer)
            return True
        if progress.is_leaving:
            self._peers.leaves(peer)
            return True
        return self._peers.is_lost(peer, since, now)

    def _first(self, group: Group, ready: list[bytes]) -> bytes:
        return group.shard if group.shard in ready else ready[0]

    def _with_vote(self, group: Group, newcomer: bytes, lost: list[bytes]) -> Members | None:
        """The newcomer has a vote, or the holder that it replaces leaves."""
        members = group.members
        if len(members.voters) < self._parameters.holders:
            voters = (*members.voters, newcomer)
            learners = _less(members.learners, newcomer)
            return Members(voters, learners, members.is_open or len(voters) > 1)
        others = _less(members.voters, self._me)
        spare = [peer for peer in others if peer in lost]
        if not spare and newcomer != group.shard:
            return _without(members, newcomer)  # one too many: the lost one has come back
        # Of the two that stay neither may be missing, so whoever is missing goes.
        away = [peer for peer in others if not _is_ready(group, peer)]
        going = [peer for peer in spare if peer in away] or away or spare or others
        return _without(members, min(reversed(going), key=lambda peer: group.others[peer].match))

    def _with_another(self, group: Group, lost: list[bytes], now: Instant) -> Members | None:
        """One more that is to catch up, where one is wanted and there is one."""
        members = group.members
        missing = self._parameters.holders - len(members.voters) + len(lost) - len(members.learners)
        if self._wants_back(group, now):
            newcomer: bytes | None = group.shard
        elif missing > 0:
            since = now - self._parameters.settle_ns
            newcomer = self._peers.choose(group.shard, self.host, (self._me, *members.all), since)
        else:
            newcomer = None
        if newcomer is None:
            return None
        return Members(members.voters, (*members.learners, newcomer), members.is_open)

    def _wants_back(self, group: Group, now: Instant) -> bool:
        """Whether the shard's own peer is back, and was replaced."""
        since = now - self._parameters.return_ns
        return group.shard not in group.members.all and group.shard in self._peers.able(since)

    def heir(self, group: Group, now: Instant) -> bytes | None:
        """To whom the lead is handed back: the shard's own peer, once it is as good as this one."""
        if group.shard == self._me or group.shard not in group.members.voters:
            return None
        since = now - self._parameters.return_ns
        current = group.others[group.shard].current_since
        is_back = current is not None and current <= since and self._peers.is_up(group.shard, since)
        return group.shard if is_back and _may_lead(group, group.shard) else None

    def successor(self, group: Group) -> bytes | None:
        """Who takes over when this peer leaves."""
        heirs = [peer for peer in group.members.voters if peer != self._me]
        able = [peer for peer in heirs if _may_lead(group, peer)]
        return max(able, key=lambda peer: group.others[peer].match, default=None)


def _is_ready(group: Group, peer: bytes) -> bool:
    progress = group.others[peer]
    return progress.current_since is not None and not progress.is_doubtful


def _may_lead(group: Group, peer: bytes) -> bool:
    return _is_ready(group, peer) and not group.others[peer].is_leaving


def _without(members: Members, peer: bytes) -> Members:
    return Members(_less(members.voters, peer), _less(members.learners, peer), members.is_open)


def _less(peers: Iterable[bytes], peer: bytes) -> tuple[bytes, ...]:
    return tuple(each for each in peers if each != peer)
