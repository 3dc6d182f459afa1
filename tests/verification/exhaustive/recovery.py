"""Checks that a group can elect a leader from the disks that a search has reached.

All replicas but one at most are restarted, and take turns to time out on a perfect network.
They must elect a leader if they include a quorum of every configuration that they go by.
"""

from itertools import combinations

from msgspec.structs import replace

from protocols.raft.quorum import is_quorum
from protocols.raft.replica import Role
from tests.verification.exhaustive.bounds import Act, Term
from tests.verification.exhaustive.facts import describe_log
from tests.verification.exhaustive.host import Action, Disk, boot, configurations, is_vote, step

RULE = "the promise that a quorum elects a leader"
ROUNDS = 3
"""How often each replica times out. A first round may only spread the latest term."""


class Recovery:
    def __init__(self, space):
        self._space, self._tried = space, set()
        anybody = Term(b"".join(space.inputs).decode())
        terms = (anybody,) * (len(space.bounds.terms) + ROUNDS * len(space.inputs))
        self._bounds = replace(space.bounds, terms=terms)

    def find_deadlock(self, disks):
        """Describe replicas with these disks that should elect a leader and cannot, if any."""
        for running in (disks, *combinations(disks, len(disks) - 1)):
            if running in self._tried:
                continue
            self._tried.add(running)
            durables = [self._space.durables[disk] for disk in running]
            ids = [each.id for each in durables]
            in_force = [configurations(each.log)[-1] for each in durables if each.log]
            has_quorum = in_force and all(is_quorum(each, ids) for each in in_force)
            if has_quorum and not self._elects(durables):
                return [*map(_describe, durables), "These are running, and elect nobody."]
        return None

    def _elects(self, durables):
        hosts = {}
        for each in durables:
            founding = min(1, len(each.log))
            disk = Disk(each.hard_state, each.log, compacted=founding, applied=founding)
            hosts[each.id] = boot(self._bounds, each.id, disk)
        for replica in [*hosts] * ROUNDS:
            causes = [Action(replica, Act.TIME_OUT)]
            while causes:
                cause = causes.pop(0)
                host, seen = step(self._bounds, hosts[cause.receiver], cause)
                if host.role is Role.LEADER:
                    return True
                hosts[host.id] = host
                if host.writes:
                    causes.insert(0, Action(host.id, Act.SYNC))
                causes += [each for each in seen if is_vote(each) and each.receiver in hosts]
        return False


def _describe(durable):
    name, term = durable.id.decode(), durable.hard_state.term
    return f"{name} is in term {term} and holds {describe_log(durable.log)}."
