"""One caller's timeout or cancel costs no other caller a retry, a peer or a key."""

import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import commands, events
from tests.support.tasks.mesh import Mesh, echo, hanging, peer_id, skill, spec


def with_deaf_worker(slots):
    made = Mesh("a", "b", "c")
    for name in made.peers:
        made.start(name, *([(skill(), slots)] if name == "b" else []))
    made.run()
    made["b"].run, made["b"].is_deaf = echo(40 * SECOND_NS), True
    return made


@pytest.mark.parametrize("placed", [{}, {"strategy": "direct", "to": peer_id("b")}], ids=len)
def test_the_wait_behind_a_handler_that_does_not_stop_is_no_timeout(placed):
    made = with_deaf_worker(slots=1)
    made["a"].submit(spec(timeout_ms=100, retries=0, **placed))
    made.run(SECOND_NS)
    made["b"].run = echo()
    (task,) = made["a"].submit(spec(timeout_ms=100, retries=0, **placed))
    made.run(45 * SECOND_NS)
    assert made["a"].settled[task].state == "done"


@pytest.mark.parametrize("timeout_ms", [0, 100], ids=["cancel", "timeout"])
def test_a_handler_that_does_not_stop_keeps_its_key_until_it_does(timeout_ms):
    made = with_deaf_worker(slots=2)
    (deaf,) = made["a"].submit(spec(exclusive="k", timeout_ms=timeout_ms, retries=0))
    made.run(SECOND_NS)
    if not timeout_ms:
        made["a"].request(commands.CancelTasks(1, deaf, "enough"))
    made["b"].run = echo()
    (task,) = made["a"].submit(spec(exclusive="k"))
    for _ in range(38):
        made.run(SECOND_NS)
        assert len(made["b"].started) == 1
        assert made["b"].tasks.lease_until(deaf, 1) > made.now
    made.run(5 * SECOND_NS)
    assert made["a"].settled[task].state == "done"


@pytest.mark.parametrize(
    ("usual_ms", "asked_ms", "opens"), [(0, 100, False), (500, 100, False), (500, 0, True)]
)
def test_only_a_skills_own_timeout_opens_a_breaker(usual_ms, asked_ms, opens):
    made = Mesh("a", "b", "c")
    for name in made.peers:
        made.start(name, *([] if name == "a" else [(skill(timeout_ms=usual_ms), 8)]))
    made.run(10 * MILLISECOND_NS)
    made["b"].run = hanging
    made["a"].submit(*[spec(timeout_ms=asked_ms, retries=0) for _ in range(40)])
    made.settle()
    assert len(made["b"].started) >= 8
    assert bool(made["a"].seen(events.BreakerChanged)) == opens
