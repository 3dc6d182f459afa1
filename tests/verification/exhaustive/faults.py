"""Well-known mistakes in Raft, each as a patch to the real code."""
# ruff: noqa: SLF001

from msgspec.structs import replace

from protocols.raft import quorum, replica
from protocols.raft.log import Log
from protocols.raft.messages import AppendAccepted, VoteResponse
from protocols.raft.replica import Replica


def vote_before_sync(patch):
    _send_before_sync(patch, VoteResponse)


def acknowledge_before_sync(patch):
    _send_before_sync(patch, AppendAccepted)


def _send_before_sync(patch, kind):
    correct = Replica._send_when_synced

    def send(self, receiver, message):
        if isinstance(message, kind):
            self._messages.append((receiver, message))
        else:
            correct(self, receiver, message)

    patch.setattr(Replica, "_send_when_synced", send)


def commit_earlier_terms_by_counting(patch):
    """The mistake of the paper's figure 8."""
    correct = Replica._advance_commit

    def advance_commit(self, now):
        start, self.term_start_index = self.term_start_index, 1
        correct(self, now)
        if self.term_start_index:
            self.term_start_index = start

    patch.setattr(Replica, "_advance_commit", advance_commit)


def count_only_new_voters(patch):
    _count_only(patch, lambda joint: joint.voters)


def count_only_old_voters(patch):
    _count_only(patch, lambda joint: joint.outgoing or joint.voters)


def _count_only(patch, half):
    def quorum_value(configuration, values):
        return quorum._majority_value(half(configuration), values)

    for module in (quorum, replica):
        patch.setattr(module, "quorum_value", quorum_value)


def vote_for_any_log(patch):
    correct = Replica._on_vote_request

    def on_vote_request(self, now, sender, request):
        correct(self, now, sender, replace(request, last_term=request.term))

    patch.setattr(Replica, "_on_vote_request", on_vote_request)


def ignore_the_previous_term(patch):
    """Take any entry at the right index for the one that the leader has there."""
    patch.setattr(Log, "holds", lambda self, index, term: index <= self.last_index)


def never_campaign_as_a_learner(patch):
    correct = Replica._become_pre_candidate

    def become_pre_candidate(self, now):
        if self._may_campaign():
            correct(self, now)

    patch.setattr(Replica, "_become_pre_candidate", become_pre_candidate)
