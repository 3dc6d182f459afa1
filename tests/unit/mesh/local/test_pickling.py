"""Whatever people are given or raise can cross to another process, and be copied."""

import copy
import importlib
import inspect
import pickle
import pkgutil
from collections.abc import Iterator
from types import ModuleType
from typing import Any

import msgspec
import pytest

import mesh
import mesh.agent
import mesh.client
import mesh.local
from mesh import Missing, Partial, Parts, Refused, Result, TaskFailed
from mesh.agent import Bid, Offer, RetryAfter, StepFailed, Unanswered, UnreadMessage
from mesh.client import Decision, Outcome, Vote
from mesh.local.errors import BatchRefused, MeshError, PeerFull, TokenUnconfirmed
from mesh.local.options import Options

TASK_FAILED = TaskFailed("t1", "dead", "ValueError", "ink is out\nTraceback", 3)
REFUSED = Refused("Busy", "too much at once", 2, retry_after=1.5)
LIVE = {
    "Agent", "AsyncChain", "AsyncClient", "AsyncHandle", "Chain", "ChildHandle", "Client",
    "Context", "Edits", "Handle", "Sensitive", "Model", "Skill",
}  # fmt: skip
"""What belongs to its process, or is no class."""
MADE: dict[type, Any] = {
    type(each): each
    for each in (
        TASK_FAILED,
        REFUSED,
        BatchRefused(REFUSED, ["t1", "t2", ""], [{"n": 2}], ["job/2"]),
        PeerFull("full", 2.0),
        TokenUnconfirmed("no majority", 2.0),
        RetryAfter(5, "too many"),
        StepFailed("judge", "ValueError", "ink is out\nTraceback"),
        Unanswered("Publish this?", "Unanswered", "nobody did"),
        UnreadMessage("note", {"a": [1]}),
        Result({"a": [1]}, 0.5),
        Missing(1, TASK_FAILED),
        Partial([None, 2], [Missing(0, REFUSED)]),
        Parts({"risk": 0.1}, ["damage"]),
        Bid(1.5, 2.0, 0.5),
        Offer("search", "1", 2, 1),
        Options(deadline=5, requires=("gpu",), exclusive=""),
        Vote(peer="peer-1", answer={"a": 1}),
        Outcome(task="t1", state="dead", error=TASK_FAILED, attempts=3),
        Decision(
            outcome="ship", status="certified", margin=3, needed=1, votes=[Vote(peer="peer-1")],
            dissent=[], missing=["peer-2"], rule="plurality", tolerates=1, honest_majority=True,
            ballot="b", certificate=b"c",
        ),
    )
}  # fmt: skip


def _modules() -> Iterator[ModuleType]:
    yield from (mesh.client, mesh.agent)
    for found in pkgutil.walk_packages(mesh.local.__path__, "mesh.local."):
        yield importlib.import_module(found.name)


def _is_value(found: object) -> bool:
    return inspect.isclass(found) and issubclass(found, MeshError | msgspec.Struct | PeerFull)


def _values() -> list[Any]:
    public = [getattr(mesh, name) for name in dir(mesh) if name not in LIVE]
    kinds = {kind for kind in public if getattr(kind, "__module__", "").startswith("mesh.")}
    kinds = {kind for kind in kinds if inspect.isclass(kind)}
    for module in _modules():
        kinds |= {kind for name, kind in inspect.getmembers(module, _is_value) if name[0] != "_"}
    return [_made(kind) for kind in sorted(kinds, key=lambda kind: f"{kind}")]


def _made(kind: Any) -> Any:
    if kind in MADE:
        return MADE[kind]
    if issubclass(kind, MeshError):
        return kind("what failed\nand why")
    fields = msgspec.structs.fields(kind)
    return kind(**{field.name: field.name for field in fields if field.required})


@pytest.mark.parametrize("value", _values(), ids=lambda value: type(value).__qualname__)
def test_a_public_value_can_be_pickled_and_copied(value: Any) -> None:
    for protocol in range(2, pickle.HIGHEST_PROTOCOL + 1):
        assert_same(pickle.loads(pickle.dumps(value, protocol)), value)
    assert_same(copy.copy(value), value)
    assert_same(copy.deepcopy(value), value)


def assert_same(again: Any, value: Any) -> None:
    assert type(again) is type(value)
    if isinstance(value, Exception):
        assert str(again) == str(value)
        assert vars(again) == vars(value)
    if not isinstance(value, PeerFull):
        assert again == value
    if isinstance(value, MeshError | Result | Missing):
        assert len({again, value}) == 1


def test_errors_with_different_contents_are_not_equal() -> None:
    assert TaskFailed("t2", "dead", "ValueError", "ink is out", 3) != TASK_FAILED
    assert Refused("Busy", "too much at once", 3, retry_after=1.5) != REFUSED
    assert MeshError("Busy: too much at once") != REFUSED
