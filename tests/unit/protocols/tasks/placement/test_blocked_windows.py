"""Tasks that wait for something of their own neither block their lane nor fill their leader."""

import pytest

from protocols.machine import SECOND_NS
from protocols.tasks.bounds import Terms
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import workflow
from tests.support.tasks.mesh import echo, hanging, skill, spec
from tests.support.tasks.paged import little_memory, with_terms
from tests.support.tasks.queued_children import both, call, one_child_each

SPREAD = {"strategy": "least_loaded"}
CACHED = with_terms("echo", cache_ms=60_000)


def without_a_host(parameters, called=None):
    """Return a mesh that remembers version 1 of `echo`."""
    made = founded(hanging, hosted=((workflow(), 8),), parameters=parameters)
    made.start("b", (called or skill(), 1))
    made.run()
    made.crash("b")
    return made


@both
def test_calls_that_the_new_version_refuses_do_not_hold_up_the_others(parameters):
    made = without_a_host(parameters)
    _, refused = one_child_each(made, 10, value="text", **SPREAD)
    _, children = one_child_each(made, 6, **SPREAD)
    made.start("b", (skill(version="2", input_schema=b"int"), 1), run=echo())
    made.run_until(lambda: all(map(made.starts, children)), 10 * SECOND_NS)
    assert not any(map(made.starts, refused))
    made.start("c", (skill(), 1), run=echo())
    made.run_until(lambda: all(map(made.starts, refused)), 10 * SECOND_NS)


def test_a_call_that_returns_with_a_sibling_follows_its_skill_to_a_new_version():
    made = without_a_host(little_memory(resident_tasks=4))
    families = [call(made, SPREAD, SPREAD | {"priority": 5})[1] for _ in range(9)]
    made.run()
    made.start("b", (skill(version="2"), 1), run=echo())
    children = [child for family in families for child in family]
    made.run_until(lambda: all(map(made.starts, children)), 10 * SECOND_NS)


@both
@pytest.mark.parametrize("wait", ["rate", "delay"])
def test_a_call_that_is_not_queued_yet_follows_its_skill_to_a_new_version(parameters, wait):
    terms = {"rate": [1, "calls", 1000]} if wait == "rate" else {}
    made = without_a_host(parameters, with_terms("echo", **terms))
    fields = {"terms": Terms(delay_ms=5000)} if wait == "delay" else {}
    _, children = one_child_each(made, 8, **SPREAD, **fields)
    made.start("b", (skill(version="2"), 1), run=echo())
    made.run_until(lambda: all(map(made.starts, children)), 30 * SECOND_NS)


def test_equal_tasks_that_arrive_together_do_not_block_their_lane():
    made = founded(hanging, hosted=((CACHED, 4),), parameters=little_memory(resident_tasks=16))
    *equal, other = made.submit("a", *[spec(value="equal")] * 20, spec(value="other"))
    made.run(3 * SECOND_NS)
    assert (sum(map(made.starts, equal)), made.starts(other)) == (1, 1)


@both
def test_tasks_whose_results_another_leader_computes_do_not_block_their_lane(parameters):
    made = founded(hanging, hosted=((CACHED, 16),), parameters=parameters, partitions=2)
    made.lead("a", 0)
    made.lead("b", 1)
    for value in range(5):
        Attempt(made, *made.submit("w", spec(value=value, key=made.key_in(0))))
    tasks = [made.submit("w", spec(value=value, key=made.key_in(1)))[0] for value in range(6)]
    made.run(3 * SECOND_NS)
    assert [made.starts(task) for task in tasks] == [0] * 5 + [1]


@pytest.mark.parametrize("limit", [{"pending_tasks": 72}, {"pending_bytes": 22_000}])
def test_tasks_that_gave_up_their_places_leave_room_for_new_work(limit):
    hosted = ((CACHED, 1), (workflow(), 8))
    made = founded(hanging, hosted=hosted, parameters=little_memory(resident_tasks=4, **limit))
    Attempt(made, *made.submit("w", spec(value="x" * 600)))
    flows, children = one_child_each(made, 40, value="x" * 600)
    assert len(flows) == len(children) == 40
