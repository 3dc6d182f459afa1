"""No option of a task is lost between its caller and the leader that stores it."""

from typing import Any

import msgspec
import pytest

from mesh.agent import Agent, Backoff, Context
from mesh.local import messages
from mesh.local.options import Options
from protocols.machine import SECOND_NS
from protocols.tasks.bounds import Terms
from protocols.tasks.options import Call, Envelope, TaskSpec, likeness_of
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.schedule import Schedule
from protocols.tasks.state.task import Task
from tests.support.local_mesh.workflow_rig import local_mesh

TRACEPARENT = f"00-{'a' * 32}-{'b' * 16}-01"
YEAR_2099 = 4_070_908_800


def seconds_after_acceptance(task: Task, wall_ns: int) -> int:
    return round((wall_ns - task.accepted_wall) / SECOND_NS)


EXAMPLES = {
    "timeout": (7, lambda task: task.envelope.timeout_ms == 7000),
    "deadline": (
        90,
        lambda task: seconds_after_acceptance(task, task.envelope.deadline_wall_ns) == 90,
    ),
    "to": ("peer-1", lambda task: task.envelope.to),
    "strategy": ("least_loaded", lambda task: task.envelope.strategy == "least_loaded"),
    "key": ("invoice", lambda task: task.key == "invoice"),
    "retries": (9, lambda task: task.envelope.retries == 9),
    "weight": (3, lambda task: task.weight_us == 3_000_000),
    "priority": (5, lambda task: task.envelope.priority == 5),
    "version": ("1", lambda task: task.envelope.version == "1"),
    "traceparent": (TRACEPARENT, lambda task: task.envelope.traceparent == TRACEPARENT),
    "tracestate": ("a=1", lambda task: task.envelope.tracestate == "a=1"),
    "requires": ("gpu", lambda task: task.envelope.requires == ("gpu",)),
    "exclusive": ("lock", lambda task: task.envelope.exclusive == "lock"),
    "backoff": (Backoff(1, 3, 9), lambda task: task.envelope.backoff == (1000, 3000, 9000)),
    "budget": ({"calls": 4, "ask": True}, lambda task: any(b.asks for b in task.bounds.budgets)),
    "principal": ("ann", lambda task: task.envelope.principal == "ann"),
    "delay": (
        30,
        lambda task: seconds_after_acceptance(task, task.bounds.not_before_wall_ns) == 30,
    ),
    "at": (YEAR_2099, lambda task: task.bounds.not_before_wall_ns == YEAR_2099 * SECOND_NS),
    "max_cost": (0, lambda task: task.bid_limits == (0, 0)),
    "min_confidence": (0.8, lambda task: task.bid_limits == (None, 800_000)),
    "usd_per_second": (0, lambda task: task.envelope.worth == (0, None)),
    "usd_per_error": (2, lambda task: task.envelope.worth == (None, 2 * 10**9)),
    "repeats": (6, lambda task: task.bounds.repeats == 6),
    "depth": (2, lambda task: task.bounds.deepest == task.envelope.depth + 2),
    "after": ("a" * 20, lambda task: task.bounds.after == ("a" * 20,)),
    "tags": ({"ticket": 7}, lambda task: task.envelope.tags == (("ticket", "7"),)),
}
"""For each option, a value, and whether a stored task shows that value."""
NOT_STORED = {
    "patience", "awaited", "fresh", "repeatable", "name", "undoes", "shared_key", "best", "one_per",
}  # fmt: skip
"""These options say how a task is submitted, and are not properties of the task."""
NOT_TAKEN = {
    "client": set(),
    "handler": {"principal"},
    "workflow": {"principal"},
    "schedule": {"to", "strategy", "key", "at", "weight", "traceparent", "tracestate"},
}


def options_with(name: str) -> dict[str, Any]:
    trace = {"traceparent": TRACEPARENT} if name == "tracestate" else {}
    return {**trace, name: EXAMPLES[name][0]} if name else {}


def leaf_for(option: str) -> str:
    return "queued_leaf" if option == "after" else "leaf"


def callers() -> Agent:
    agent = Agent("callers", labels=["gpu"])

    async def leaf() -> None: ...

    async def parent(ctx: Context, option: str) -> None:
        await ctx.options(**options_with(option)).call(leaf_for(option))

    agent.skill(version="1")(leaf)
    agent.skill(version="2")(leaf)
    agent.add_queue("queued_leaf")
    agent.skill(name="handler")(parent)
    agent.workflow(name="workflow")(parent)
    return agent


def test_every_option_has_an_example() -> None:
    assert {*EXAMPLES, *NOT_STORED} == set(Options.__struct_fields__)


@pytest.mark.parametrize("caller", NOT_TAKEN)
def test_every_option_reaches_the_stored_task(caller: str, monkeypatch: pytest.MonkeyPatch) -> None:
    leaves: dict[str, Task] = {}
    add = ResidentTasks.add

    def add_and_note(store: ResidentTasks, task: Task) -> None:
        add(store, task)
        if task.envelope.skill.endswith("leaf"):
            leaves.setdefault(task.id, task)

    monkeypatch.setattr(ResidentTasks, "add", add_and_note)
    with local_mesh(callers()) as mesh:

        def stored_with(option: str) -> Task:
            before, client = len(leaves), mesh.client.options(**options_with(option))
            if caller == "client":
                top = client.submit(leaf_for(option)).id
            elif caller == "schedule":
                top = client.schedule("@yearly", leaf_for(option), name=f"with-{option}")["task"]
                mesh.client.trigger_schedule(f"with-{option}")
            else:
                top = mesh.client.submit(caller, option=option).id
            mesh.run_until(lambda: len(leaves) > before)
            mesh.client.cancel(top)
            return list(leaves.values())[before]

        plain = stored_with("")
        for option, (_, is_shown) in EXAMPLES.items():
            if option not in NOT_TAKEN[caller]:
                assert is_shown(stored_with(option)), f"{option} is lost"
                assert not is_shown(plain), f"the example of {option} is its default"


def fields(kind: type[msgspec.Struct]) -> set[str]:
    return set(kind.__struct_fields__)


PER_TASK = {
    "input",
    "key",
    "weight_us",
    "place",
    "fingerprint",
    "id",
    "attempt",
    "fresh",
    "states_priority",
}
"""The fields of `TaskSpec` that may differ between tasks with one envelope."""


@pytest.mark.parametrize(
    ("kind", "own", "lacking"),
    [
        (
            messages.Submit,
            "request again homes awaited followed detached local wait_ms inputs keys weights_us "
            "places fingerprints spans script",
            "input key weight_us place fingerprint submitter id stands_for sensitive",
        ),
        (
            Call,
            "",
            "parent depth space principal submitter attempt place fingerprint fresh id stands_for",
        ),
        (
            Envelope,
            "bid_limits deadline_wall_ns bounds queue_age_ms cause stated "
            "is_workflow is_version_open retention_ms mesh_version worth sources",
            "deadline_ms terms is_one_way own_entry is_version_implied shared_key "
            + " ".join(sorted(PER_TASK)),
        ),
        (
            Schedule,
            "name cron zone missed overlap replaces",
            "key strategy to weight_us budget traceparent tracestate parent depth space submitter "
            "attempt place fingerprint fresh id stands_for is_one_way sensitive states_priority "
            "own_entry is_version_implied shared_key",
        ),
    ],
    ids=["Submit", "Call", "Envelope", "Schedule"],
)
def test_each_format_has_the_fields_of_a_spec_except_those_listed(
    kind: type[msgspec.Struct], own: str, lacking: str
) -> None:
    assert fields(kind) - fields(TaskSpec) == set(own.split())
    of_peers = {"submitted_by", "token_budget", "is_version_chosen", "voter", "vector"}
    assert fields(TaskSpec) - fields(kind) - of_peers == set(lacking.split())
    assert "token_budget" not in fields(kind)
    assert ("submitted_by" in fields(kind)) == (kind is Envelope)


def test_clients_and_peers_know_the_same_terms() -> None:
    assert msgspec.structs.asdict(messages.Terms()) == msgspec.structs.asdict(Terms())


def test_tasks_that_differ_in_an_option_do_not_share_an_envelope() -> None:
    names: Any = {name: name for name in fields(TaskSpec)}
    assert set(likeness_of(TaskSpec(**names))) == fields(TaskSpec) - PER_TASK
