"""The engine runs calls, retries, cancels and workflows through a failover with no feature."""

import pytest

from mesh.definitions.limits import TOKENS
from protocols.errors import Refused
from protocols.limits.messages import SwapRegister
from protocols.machine import SECOND_NS
from protocols.tasks.bounds import NOTHING, Terms, only
from protocols.tasks.commands import AskLeader
from protocols.tasks.events import LeaderAnswered
from protocols.tokens.requests import ListTokens
from protocols.wire import encode
from tests.support.tasks import mesh
from tests.support.tasks.attempt import Attempt, answer_the_question
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import ask
from tests.support.tasks.mesh import hanging, spec


@pytest.fixture
def made(monkeypatch):
    monkeypatch.setattr(mesh, "attach_features", lambda engine: None)
    return founded(hanging)


def fail_over(made):
    made.crash("a")
    made.elect()
    made.run(SECOND_NS)


def test_the_request_of_a_feature_is_refused(made):
    request = made.send("w", AskLeader, 0, encode(ListTokens()))
    assert made.answer("w", request, LeaderAnswered).answer.refusal == "InvalidInput"


def test_the_command_of_a_feature_is_refused(made):
    with pytest.raises(Refused, match="no command SwapRegister"):
        made["w"].command(SwapRegister(1, "mesh/budgets/p", None, b"1"))


def test_a_call_passes_the_gate_at_its_start_time(made):
    (task,) = made.submit("c", spec(terms=Terms(delay_ms=5000)))
    fail_over(made)
    assert made.starts(task) == 0
    made.run(5 * SECOND_NS)
    Attempt(made, task).end(value=7)
    assert made.result(task) == ("done", 7)


def test_only_the_limits_enforce_a_budget_and_keep_accounts(made):
    (task,) = made.submit("c", spec(terms=Terms(budget=NOTHING)))
    Attempt(made, task).end(value=7, spent=only(TOKENS, 5))
    assert made.result(task) == ("done", 7)
    assert made["a"].machine.view(task).spent_by == {}


def test_a_call_goes_on(made):
    (task,) = made.submit("c", spec())
    attempt = Attempt(made, task)
    fail_over(made)
    attempt.end(value=7)
    assert (made.result(task), made.starts(task)) == (("done", 7), 1)


def test_a_failed_call_is_retried(made):
    (task,) = made.submit("c", spec(retries=1))
    Attempt(made, task).end("failed")
    fail_over(made)
    Attempt(made, task).end(value=7)
    assert (made.result(task), made.starts(task)) == (("done", 7), 2)


def test_a_call_is_cancelled(made):
    (task,) = made.submit("c", spec())
    made.running(task)
    fail_over(made)
    made.cancel("c", task)
    assert made.view(task).state == "cancelled"


def test_a_workflow_gets_the_result_of_its_child_and_the_answer_to_its_question(made):
    (task,) = made.submit("c", spec("flow"))
    attempt = Attempt(made, task)
    call, question = attempt.call("1"), attempt.begin(ask("2"))
    (child,) = made.answer("w", call).tasks
    fail_over(made)
    Attempt(made, child).end(value=7)
    answer_the_question(made, "w", "yes")
    attempt.end(value=[attempt.result(call), attempt.value(question)])
    assert made.result(task) == ("done", [7, "yes"])
