"""An agent that quotes runs on a remote worker, which moves from the peer `v` to the peer `w`."""

import pytest
from msgspec.structs import replace

from protocols.errors import Refused
from protocols.machine import SECOND_NS
from protocols.quotes import (
    Load,
    Quote,
    QuotesOpened,
    QuotesWanted,
    bidder_id,
    own_group,
    remote_group,
)
from protocols.signals import QuoteTerms
from protocols.tasks.commands import BringJobs, HostSkills
from protocols.tasks.messages import MOVING, NIL, MovingJob, Outcome
from protocols.tasks.skill_specs import SlotGroup
from protocols.tasks.skills.adverts import advertised
from tests.support.protocols.members import up
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import hanging, peer_id, raw, skill, spec

REMOTE, OWN = remote_group("expert", "", ()), own_group("local", "")


def attach(made, name, *groups):
    peer = made[name]
    slots = [SlotGroup("echo", "1", group, 1, QuoteTerms(None, 100)) for group in groups]
    hosted = HostSkills(((skill(), 0),), groups=tuple(slots))
    peer.command(hosted)
    member = replace(up(peer.id, peer.boot, (), name=name), skills=advertised(hosted))
    for other in made.up():
        if other is not peer:
            other.command(member)
    made.run(SECOND_NS // 10)


def quoted(made, name, group=REMOTE, answer="bid", **options):
    (task,) = made["a"].submit(spec(**options))
    made.run(SECOND_NS // 10)
    quote = Quote(bidder_id(group), "agent", answer, load=Load(slots=1))
    number = made["a"].seen(QuotesWanted)[-1].number
    made["a"].command(QuotesOpened(number, "lot", ((peer_id(name), (quote,)),)))
    made.run(2 * SECOND_NS)
    return task


def running(group=REMOTE, **options):
    made = founded(hanging, workers="vw", hosted=())
    attach(made, "v", group)
    task = quoted(made, "v", group, **options)
    assert made["v"].running
    return made, task


def end(peer, status, value=NIL, kind=""):
    (key,) = peer.running
    peer.end(key, Outcome(*key[1:], status, value, 1, kind))


def bring(made, task):
    attach(made, "w", remote_group("another", "", ()), REMOTE)
    made["w"].command(BringJobs(((MovingJob(task, 1, "echo", "1", ()), 0),), (REMOTE,)))
    made.run(SECOND_NS // 10)


@pytest.mark.parametrize("has_failover", [False, True])
@pytest.mark.parametrize("how", ["stops", "crashes"])
def test_the_attempt_goes_on_with_its_agent(how, has_failover):
    made, task = running()
    if how == "stops":
        assert made["v"].tasks.may_move(task, 1)
        end(made["v"], "lost", kind=MOVING)
    else:
        made.crash("v")
    if has_failover:
        made.lead("b")
    made.run(SECOND_NS)
    bring(made, task)
    assert [run.group for run in made["w"].running.values()] == [REMOTE]
    end(made["w"], "ok", raw(7))
    assert (made.result(task), made.starts(task), made.blamed) == (("done", 7), 1, [])


def test_a_moved_attempt_takes_a_slot_of_its_agent_at_the_new_peer():
    made, task = running()
    made.crash("v")
    bring(made, task)
    second = quoted(made, "w")
    assert made["a"].view(second).state == "accepted"
    end(made["w"], "ok", raw(7))
    made.running(second)


def test_a_peer_keeps_the_worker_of_a_task_that_has_named_it():
    made, task = running(strategy="direct", to=peer_id("v"))
    assert not made["v"].tasks.may_move(task, 1)


@pytest.mark.parametrize("group", [REMOTE, OWN], ids=["remote", "own"])
def test_attempts_and_callers_wait_only_for_agents_on_workers(group):
    made, task = running(group)
    made.crash("v")
    assert (made["a"].view(task).state == "running") == (group == REMOTE)
    with pytest.raises(Refused, match="no live peer hosts") as refused:
        made["a"].submit(spec())
    assert bool(refused.value.retry_after_ns) == (group == REMOTE)


def test_a_task_without_a_bid_waits_for_a_worker_that_may_be_reconnecting():
    made = founded(hanging, workers="vw", hosted=())
    attach(made, "v", OWN, REMOTE)
    attach(made, "v", OWN)
    assert made["a"].view(quoted(made, "v", OWN, "abstained")).state == "accepted"
    made.run(5 * SECOND_NS)
    assert made.result(quoted(made, "v", OWN, "abstained"))[0] == "dead"
