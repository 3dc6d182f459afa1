"""Random schedules of faults. The cluster checks safety at every step; then it must heal."""

import random
from collections import Counter

import pytest

from protocols.raft.messages import InstallSnapshot
from protocols.raft.replica import Role
from tests.support.protocols.raft_cluster import TIMEOUT, Cluster

RUNS = 20
STEPS = 2500
REPLICAS_LIMIT = 8


class Schedule:
    """Each run draws its own mix of steps, so that some runs have much of a rare fault."""

    def __init__(self, seed):
        self.rng = rng = random.Random(seed)
        self.cluster = Cluster(
            rng.choice(["a", "ab", "abc", "abc", "abc", "abcde"]),
            seed=seed,
            max_append_bytes=rng.choice([1, 60, 1000]),
            max_inflight_messages=rng.choice([1, 3, 64]),
            max_inflight_bytes=rng.choice([60, 10_000]),
            max_uncommitted_bytes=rng.choice([200, 10_000]),
            max_apply_bytes=rng.choice([1, 1000]),
            announce_commits=rng.random() < 0.5,
            spare_delay_ns=rng.choice([0, TIMEOUT // 10]),
        )
        faults = {
            self.lose: 3, self.duplicate: 3, self.replay: 2, self.crash: 0.5, self.partition: 0.5,
            self.depose: 0.7, self.transfer: 0.5, self.change: 2, self.compact: 2,
            self.unreachable: 0.5, self.persist: 4, self.settle: 0.5,
        }  # fmt: skip
        self.weights = {step: weight * rng.choice([0, 1, 1, 3]) for step, weight in faults.items()}
        self.weights |= {
            self.deliver: 60, self.sync: 20, self.apply: 10, self.pass_time: 3, self.propose: 6,
            self.read: 3,
        }  # fmt: skip
        self.proposals = 0

    def run(self, steps):
        cluster, rng = self.cluster, self.rng
        for step in rng.choices(list(self.weights), list(self.weights.values()), k=steps):
            step()
            for host in cluster.hosts.values():
                # Output is sometimes left to pile up, as it does in a host that batches.
                if host.raft.role is Role.LEADER or (host.raft.has_output and rng.random() < 0.7):
                    cluster.flush(host.id)

    def heal(self):
        cluster = self.cluster
        cluster.isolate()
        for _ in range(60):
            cluster.run(TIMEOUT)
            for leader in self.leaders():
                if leader.has_committed_in_term and not leader.change_pending:
                    index = leader.propose(b"last")
                    cluster.run(TIMEOUT)
                    members = leader.configuration.members
                    if all(cluster[member].applied_index == index for member in members):
                        return
        raise AssertionError("the group did not recover")

    def host(self):
        return self.rng.choice(list(self.cluster.hosts.values()))

    def leaders(self):
        return [host.raft for host in self.cluster.hosts.values() if host.raft.role is Role.LEADER]

    def packet(self):
        network = self.cluster.network
        return network.pop(self.rng.randrange(len(network)) if self.rng.random() < 0.3 else 0)

    def deliver(self):
        for _ in range(1 + len(self.cluster.network) // 16):
            if self.cluster.network:
                self.cluster.hand_in(self.packet())

    def lose(self):
        if self.cluster.network:
            self.cluster.hand_in(self.packet(), lost=True)

    def duplicate(self):
        if self.cluster.network:
            self.cluster.network += [self.packet()] * 2

    def replay(self):
        if self.cluster.delivered:
            self.cluster.hand_in(self.rng.choice(self.cluster.delivered[-300:]))

    def settle(self):
        self.cluster.settle()

    def partition(self):
        hosts = self.cluster.hosts
        self.cluster.isolated = {each for each in hosts if self.rng.random() < 0.2}

    def persist(self):
        if (host := self.host()).writes:
            host.persist()

    def sync(self):
        busy = [host for host in self.cluster.hosts.values() if host.writes]
        host = self.rng.choice(busy) if busy and self.rng.random() < 0.8 else self.host()
        self.cluster.sync(host.id, self.rng.choice([None, min(1, len(host.writes))]))

    def apply(self):
        host = self.host()
        self.cluster.flush(host.id)
        self.cluster.apply(host.id, self.rng.choice([None, None, 0, 1]))

    def compact(self):
        self.cluster.compact(self.host().id)

    def crash(self):
        everyone = self.rng.random() < 0.2
        for host in self.cluster.hosts.values() if everyone else [self.host()]:
            host.disk.applied = self.rng.randint(host.disk.compacted, host.disk.applied)
            self.cluster.restart(host.id)

    def pass_time(self):
        cluster = self.cluster
        cluster.now += self.rng.randrange(TIMEOUT // 2)
        for host in cluster.hosts.values():
            if self.rng.random() < 0.8:  # otherwise the host is paused
                host.raft.wake(cluster.now)
                host.raft.heartbeat(cluster.now)

    def depose(self):
        for host in self.cluster.hosts.values():
            host.raft.forget_leader()
        if self.rng.random() < 0.5:
            self.cluster.isolated = {leader.id for leader in self.leaders()}
        self.host().raft.campaign(self.cluster.now)

    def propose(self):
        for leader in self.leaders():
            self.proposals += 1
            leader.propose(b"%d" % self.proposals)

    def read(self):
        for leader in self.leaders():
            self.cluster.read(leader.id)

    def transfer(self):
        for leader in self.leaders():
            leader.transfer_leadership(self.cluster.now, self.host().id)

    def unreachable(self):
        for leader in self.leaders():
            leader.report_unreachable(self.host().id)

    def change(self):
        cluster, rng = self.cluster, self.rng
        for leader in self.leaders():
            members = [each for each in leader.configuration.members if rng.random() < 0.85]
            room = REPLICAS_LIMIT - len(cluster.hosts)
            fresh = [b"n%d" % (room - n) for n in range(min(room, rng.randrange(3)))]
            members += fresh
            voters = [each for each in members if rng.random() < 0.8]
            if isinstance(leader.change_configuration(voters, {*members} - {*voters}), int):
                for each in fresh:
                    cluster.add(each)


@pytest.mark.parametrize("batch", range(2))
def test_a_group_is_safe_under_faults_and_recovers_after_them(batch, rng):
    seen = Counter()
    for _ in range(RUNS):
        seed = rng.getrandbits(32)
        print(f"Schedule({seed})")
        schedule = Schedule(seed)
        schedule.run(STEPS)
        cluster = schedule.cluster
        seen["terms"] += len(cluster.leaders)
        seen["reads"] += cluster.reads_served
        seen["entries"] += len(cluster.committed)
        seen["changes"] += sum(bool(entry.configuration) for entry, _ in cluster.committed[1:])
        seen["snapshots"] += sum(isinstance(p.message, InstallSnapshot) for p in cluster.delivered)
        schedule.heal()
    assert min(seen.values()) >= 5, "the schedules have become too tame to show anything"
