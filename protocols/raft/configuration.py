"""The members of a group, and the steps of joint consensus (paper section 6, thesis 4.3).

Changes of voters use joint consensus. One change runs at a time, and a leader starts none before it
has committed an entry of its term.

A configuration takes effect when it is appended, which has these consequences:

- A replica answers messages from replicas outside its configuration, and a learner votes when
  asked.
- A leader that is not a voter in the final configuration refuses proposals, and does not count
  itself towards a majority. When that configuration is committed, it tells the most up-to-date
  voter to campaign, and steps down.
- A replica that is being removed still campaigns until it knows that its removal is committed,
  because it may be the only one that can win.
- The leader stops sending to a removed replica when it appends the final configuration, so that
  replica may never learn of its removal. The host must tell it, and must not delete it before the
  removal is committed.
"""

from collections.abc import Iterable
from itertools import pairwise
from typing import Annotated

import msgspec

ID_LIMIT = 128
"""The maximum length of a replica's id, in bytes."""
MEMBERS_LIMIT = 64
"""The maximum number of replicas in each of a configuration's three lists."""

ReplicaId = bytes
ReplicaIdField = Annotated[bytes, msgspec.Meta(min_length=1, max_length=ID_LIMIT)]
MembersField = Annotated[tuple[ReplicaIdField, ...], msgspec.Meta(max_length=MEMBERS_LIMIT)]


class Configuration(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The voters and learners of a Raft group. A new replica starts with the empty configuration.

    Attributes:
        voters: the voters, sorted. In a joint configuration these are C_new.
        learners: replicas that receive the log and are not among `voters`, sorted.
            A voter that is being demoted is both here and in `outgoing`.
        outgoing: the voters of C_old in a joint configuration, sorted; otherwise empty.
    """

    voters: MembersField = ()
    learners: MembersField = ()
    outgoing: MembersField = ()

    @classmethod
    def of(cls, voters: Iterable[ReplicaId], learners: Iterable[ReplicaId] = ()) -> "Configuration":
        """Build a configuration that is not joint from ids in any order."""
        return cls(tuple(sorted(set(voters))), tuple(sorted(set(learners))))

    @property
    def is_joint(self) -> bool:
        """Whether decisions need a majority of the old voters as well as of the new ones."""
        return bool(self.outgoing)

    @property
    def members(self) -> tuple[ReplicaId, ...]:
        """Every replica that receives the log, sorted."""
        return tuple(sorted({*self.voters, *self.learners, *self.outgoing}))

    def is_voter(self, replica: ReplicaId) -> bool:
        """Whether the replica counts towards either majority."""
        return replica in self.voters or replica in self.outgoing

    def towards(self, target: "Configuration") -> "Configuration":
        """Return the next configuration on the way from this one to `target`.

        Learners are in no quorum, so a change of learners alone needs no joint step.
        """
        assert not self.is_joint
        if target.voters == self.voters:
            return target
        return Configuration(target.voters, target.learners, self.voters)

    def leave_joint(self) -> "Configuration":
        """Return C_new: this configuration without its outgoing voters."""
        return Configuration(self.voters, self.learners)

    @property
    def is_valid(self) -> bool:
        """Whether there is a voter, no voter is a learner, and all lists are well formed."""
        return (
            bool(self.voters)
            and set(self.voters).isdisjoint(self.learners)
            and all(map(_is_valid_list, (self.voters, self.learners, self.outgoing)))
        )


def _is_valid_list(replicas: tuple[ReplicaId, ...]) -> bool:
    return (
        len(replicas) <= MEMBERS_LIMIT
        and all(0 < len(replica) <= ID_LIMIT for replica in replicas)
        and all(first < second for first, second in pairwise(replicas))
    )
