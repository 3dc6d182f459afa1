"""What a reaction's filter selects, also across an upgrade, and when it warns of its type."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Literal

import msgspec
import pytest
from pydantic import BaseModel, Field

from mesh import Agent, Context
from mesh.definitions.selection import selection_in
from mesh.definitions.topic_format import BOARD_TOPIC, Basis, BoardChange, TopicEvent
from mesh.testing import LocalMesh
from protocols.reactions.share import Share
from tests.support.local_mesh.token_mesh import TokenMesh
from tests.support.local_mesh.watchers import deploy, restart_all, settled, watching


@dataclass
class Line:
    price: Decimal
    code: str


class Claim(BaseModel):
    state: Literal["new", "paid"]
    amount: Decimal | None
    cents: int
    line: Line
    cost_centre: str = Field(alias="costCentre")


@pytest.mark.parametrize(
    ("kind", "where", "warning"),
    [
        (Claim, {"amount": {"$gt": 100}}, ""),
        (Claim | None, {"line.code": {"$gt": 1}}, "stored as text"),
        (Line, {"code": 7}, "stored as text"),
        (str, {"$gt": 1}, "tests the value"),
        (Claim, {"cost_centre": "a"}, "stores 'costCentre'"),
        (Claim, {"state": {"$in": ["paid", "NEW"]}}, "never 'NEW'"),
        (Claim, {"state": "new", "cents": {"$gt": 1}, "costCentre": "a", "tenant": "a"}, ""),
        (Claim, {"amount": {"$exists": True, "$ne": None}}, ""),
        (dict, {"amount": {"$gt": 100}}, ""),
        (Any, {"$gt": 100}, ""),
    ],
)
def test_a_filter_is_compared_with_the_type_of_the_value(kind, where, warning, caplog):
    @Agent("a").on("claims/", where=where)
    def audit(value: kind) -> None:
        pass

    assert [warning in text for text in caplog.messages] == [True] * bool(warning)


def test_a_decimal_is_compared_as_a_number():
    agent, seen = Agent("a"), {}
    filters = {
        "above": {"amount": {"$gt": 100}},
        "text": {"line.price": {"$gt": "100"}},
        "equal": {"amount": {"$in": [99.9, 7]}},
        "other": {"line.price": {"$ne": 250}},
    }
    for name, where in filters.items():

        @agent.on("claims/", name=name, where=where)
        def audit(ctx: Context, value: Claim) -> None:
            seen.setdefault(ctx.skill, set()).add(str(value.amount))

    with LocalMesh(peers=1, agents=agent) as mesh:
        for at, amount in enumerate(map(Decimal, ("99.90", "250.00"))):
            claim = Claim(state="new", amount=amount, cents=0, line=Line(amount, ""), costCentre="")
            mesh.client.board.put(f"claims/{at}", claim)
        settled(mesh)
    assert seen == {"above": {"250.00"}, "text": {"250.00"}, "equal": {"99.90"}, "other": {"99.90"}}


@pytest.fixture
def upgrade(monkeypatch):
    """Store reactions without `filter_since`, as mesh version 9 did, until this is called."""
    monkeypatch.setattr(Share, "set_filter_since", lambda *_: None)

    def restart(mesh):
        monkeypatch.undo()
        restart_all(mesh)
        settled(mesh)

    return restart


def test_the_upgrade_starts_no_reaction_for_an_unchanged_entry_that_now_passes(upgrade):
    agent, seen = watching(where={"tags": {"$in": ["a"]}})
    with TokenMesh(peers=3, agents=agent) as mesh:
        board = mesh.client.board
        board.put_many({"jobs/plain": {"tags": "a"}, "jobs/changed": {"tags": "a"}})
        settled(mesh)
        board.put_many({f"jobs/{key}": {"tags": ["a"]} for key in ("old", "changed", "again")})
        settled(mesh)
        upgrade(mesh)
        mesh.kill("peer-2")  # Other leaders scan its partitions.
        settled(mesh)
        mesh.restart("peer-2")
        settled(mesh)
        assert sorted(key for key, _ in seen) == ["changed", "plain"]
        board.put_many({f"jobs/{key}": {"tags": ["a"]} for key in ("new", "again")})
        settled(mesh)
    assert sorted(key for key, _ in seen[2:]) == ["again", "new"]


def test_a_filter_that_is_declared_after_the_upgrade_selects_existing_entries(upgrade):
    (old, _), (new, seen) = watching(where={"tags": "a"}), watching(where={"tags": "b"})
    with TokenMesh(peers=1, agents=old) as mesh:
        mesh.client.board.put("jobs/1", {"tags": ["a", "b"]})
        upgrade(mesh)
        deploy(mesh, new)
        settled(mesh)
    assert [key for key, _ in seen] == ["1"]


def test_alternatives_are_followed_although_the_schema_lists_them_apart():
    agent, seen = watching(where={"$or": [{"n": 1}, {"n": {"$gt": 2}}]})
    assert '"reactions"' not in agent.skills["watch", "1"].declaration().input_schema
    with TokenMesh(peers=1, agents=agent) as mesh:
        mesh.client.board.put_many({f"jobs/{n}": {"n": n} for n in range(4)})
        settled(mesh)
    assert sorted(key for key, _ in seen) == ["1", "3"]


def test_a_worker_still_takes_a_task_that_an_older_leader_has_selected():
    agent, _ = watching(where={"tags": {"$nin": ["a"]}})
    selection = selection_in(agent.skills["watch", "1"].declaration().input_schema)
    inputs = msgspec.Raw(msgspec.msgpack.encode({"value": {"tags": ["a"]}}))
    for basis in None, Basis(b"", 0, "version", None, rests=False):
        change = BoardChange("watch", "jobs/1", "00", False, 0, b"", basis=basis)
        event = TopicEvent(BOARD_TOPIC, "watch", "task", 1, 0, "jobs/1", change=change)
        assert selection.has_event(event, inputs) == (basis is None)
