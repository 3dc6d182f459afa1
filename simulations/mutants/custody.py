"""Guards of custody: one for each of its rules, at least. See docs/protocols/custody.md."""

from typing import Any
from unittest.mock import patch

import msgspec

from protocols.custody import holding
from protocols.custody.holding import Holding
from protocols.custody.messages import AskVote
from protocols.custody.raft import LEADER, Group
from protocols.custody.records import TermRecord
from protocols.machine import Now
from protocols.tasks import copying, submission
from protocols.tasks.events import TasksAccepted
from simulations.mutants.patches import Mutant, Patch, Patches

FAR = 1 << 60


def _lower_terms() -> Patch:
    def obedient(self: Any, link: bytes, term: int, now: Now) -> bool:
        if self.role == LEADER and term <= self.term:
            return False
        self._follow(max(term, self.term), link, now)
        return True

    return patch.object(Group, "_hear_leader", obedient)


def _terms_forgotten() -> Patch:
    restore = Group.restore

    def forgetful(self: Group, record: Any) -> None:
        if not isinstance(record, TermRecord):
            restore(self, record)

    return patch.object(Group, "restore", forgetful)


def _all_votes_alike() -> Patch:
    def trusting(self: Any) -> bool:
        return bool(self._is_majority(peer in self._votes for peer in self.members.voters))

    return patch.object(Group, "_has_won", trusting)


def _back_too_soon() -> Patch:
    ask_vote = Group._on_ask_vote  # noqa: SLF001 - a mutant is an insider

    def careless(self: Any, link: bytes, ask: AskVote, now: Now) -> None:
        if link == self.shard:
            ask = msgspec.structs.replace(ask, last=FAR, last_term=FAR)
        ask_vote(self, link, ask, now)

    return Patches(
        patch.object(Group, "_on_ask_vote", careless),
        patch.object(holding, "_is_ready", lambda group, peer: True),
    )


def _always_copied() -> Patch:
    def boastful(*values: Any) -> TasksAccepted:
        return msgspec.structs.replace(TasksAccepted(*values), copies=3)

    return patch.object(submission, "TasksAccepted", boastful)


_BOTH = ("custody", "losses")

CUSTODY_MUTANTS = (
    Mutant(
        "a record counts that is on one disk",
        lambda: patch.object(Group, "_has", lambda self, peer: self.log.last),
        _BOTH,
    ),
    Mutant("a custodian of a lower term is obeyed", _lower_terms, ("custody",)),
    Mutant("a restart forgets which term was promised", _terms_forgotten, ("custody",)),
    Mutant("a holder that forgot votes like any other", _all_votes_alike, ("custody",)),
    Mutant(
        "a holder that is away is not replaced",
        lambda: patch.object(Holding, "_is_lost", lambda *_: False),
        ("losses",),
    ),
    Mutant("what is kept alone is said to be copied", _always_copied, ("custody",)),
    Mutant("a peer has its shard back before it has caught up", _back_too_soon, ("custody",)),
    Mutant(
        "what rests on copies leaves before these count",
        lambda: patch.object(copying, "_may_rest", lambda effect: False),
        _BOTH,
    ),
)
