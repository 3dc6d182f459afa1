"""Values that nest too deep for a message or a record are refused where they come in."""

import msgspec
import pytest

from mesh.definitions.limits import DEPTH_LIMIT, TooMuchWork
from protocols.errors import Refused
from protocols.tasks import commands, events
from protocols.tasks.messages import Assign, Job, Outcome, Results
from protocols.tasks.skill_specs import fault_of
from tests.support.tasks.mesh import Mesh, Peer, echo, skill, spec


def nested(depth: int) -> msgspec.Raw:
    return msgspec.Raw(b"\x91" * (depth - 1) + b"\x90")


def one_worker() -> Mesh:
    made = Mesh("a", "b")
    made.start("a")
    made.start("b", (skill(), 1))
    made.run()
    return made


def test_an_input_that_nests_too_deep_is_refused_and_nothing_changes() -> None:
    made = one_worker()
    deep = commands.TaskSpec("echo", nested(DEPTH_LIMIT + 1))
    with pytest.raises(Refused) as refused:
        made["a"].submit(spec(), deep)
    assert refused.value.kind == "InvalidInput"
    assert "echo: a value nested deeper than 128" in refused.value.message
    assert made["a"].tasks.kept_undecided == 0


def test_an_input_at_the_limit_makes_the_whole_way() -> None:
    made = one_worker()
    value = nested(DEPTH_LIMIT)
    (task,) = made["a"].submit(commands.TaskSpec("echo", value))
    made.settle()
    assert bytes(made["a"].settled[task].value) == bytes(value)
    assert made.blamed == []


def test_an_input_of_a_leader_that_did_not_check_it_reaches_no_agent() -> None:
    made = one_worker()
    job = Job("t", 1, 1, nested(DEPTH_LIMIT + 1), 0, 0, 0, "")
    made["b"].receive(made["a"], Assign("", "echo", "1", (job,)))
    made.run()
    results, *_ = (message for _, _, message in made.sent if isinstance(message, Results))
    assert [(each.status, each.error_kind) for each in results.outcomes] == [
        ("rejected", "InvalidInput")
    ]


def test_an_output_that_nests_too_deep_is_rejected_by_its_workers_peer() -> None:
    made = one_worker()

    def deep(peer: Peer, job: events.RunJob) -> tuple[int, Outcome]:
        return 1, Outcome(job.task, job.attempt, "ok", nested(DEPTH_LIMIT + 1), 1)

    made["b"].run = deep
    (task,) = made["a"].submit(spec())
    made.settle()
    settled = made["a"].settled[task]
    assert (settled.state, settled.error_kind) == ("failed", "InvalidOutput")
    sent = [message for _, _, message in made.sent if isinstance(message, Results)]
    assert [outcome.status for results in sent for outcome in results.outcomes] == ["rejected"]


def test_an_output_that_nests_too_deep_is_rejected_by_the_leader_too() -> None:
    made = one_worker()
    made["b"].run = echo(10**12)
    (task,) = made["a"].submit(spec())
    made.run()
    deep = Outcome(task, 1, "ok", nested(DEPTH_LIMIT + 1), 1)
    made["a"].receive(made["b"], Results(1, (deep,)))
    assert made["a"].settled[task].error_kind == "InvalidOutput"


def test_what_would_take_a_peer_too_long_to_check_is_left_to_the_agent():
    def check(value):
        raise TooMuchWork("it takes too long")

    assert fault_of(check, nested(2)) is None
    assert fault_of(check, nested(DEPTH_LIMIT + 1)) == "a value nested deeper than 128 levels"
