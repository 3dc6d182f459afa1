"""Joins and batches while real peers are killed, paused and cut off, and entries are edited."""

import time
from collections import Counter

import pytest

from mesh import MeshError
from tests.support.namespaces.faults import (
    PATIENCE_S,
    cut_off,
    killed,
    name_of,
    paused,
    three_hosts,
)
from tests.support.namespaces.lan_mesh import all_see_all
from tests.support.processes.rig import until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces]

CLAIMS, FAULT_S = 12, 12
AGENT = """
from mesh import Agent, Context, Parts

agent = Agent("claims")

@agent.on("photos/", strict=True)
async def damage(ctx: Context, value: str) -> None:
    await ctx.contribute("damage", value)

@agent.on("photos/", strict=True)
async def risk(ctx: Context, value: str) -> None:
    await ctx.sleep(2)
    await ctx.contribute("risk", value)

@agent.on("photos/", parts=["damage", "risk"], within="10m", strict=True)
async def conclude(ctx: Context, value: str, parts: Parts) -> None:
    await ctx.board.append("verdicts", [value, parts["damage"], parts["risk"]])
    await ctx.board.increment("unsent/mail")

@agent.on("unsent/", above=4, within=3, strict=True)
async def flush(ctx: Context, key: str, value: int) -> None:
    await ctx.board.increment(key, -value)
    await ctx.board.increment("sent", value)
"""


def verdicts(client):
    return client.board.get("verdicts") or []


def is_at_rest(client, last):
    judged = [value for value, *_ in verdicts(client)]
    try:
        rows = client.reactions()
    except MeshError:
        return False
    is_idle = not rows.unanswered and not any(row["pending"] for row in rows)
    return is_idle and last <= set(judged) and client.board.get("sent") == len(judged)


def test_no_verdict_mixes_versions_and_every_item_is_sent_once(tmp_path):
    (file := tmp_path / "claims.py").write_text(AGENT)
    with three_hosts(tmp_path / "lan", "--agents", str(file)) as network:
        home, *others = network.hosts
        faults = [(fault, host) for fault in (killed, paused, cut_off) for host in others]
        with home.mesh.client(name_of(home)) as client:
            for wave, (fault, host) in enumerate(faults):
                first = {f"photos/{wave}-{n}": f"{wave}-{n}" for n in range(CLAIMS)}
                edits = {key: f"{value} edited" for key, value in list(first.items())[::2]}
                client.board.put_many(first)
                until(lambda: any(row["waiting"] for row in client.reactions()), "an open join")
                with fault(host):
                    client.board.put_many(edits)
                    time.sleep(FAULT_S)
                until(lambda: all_see_all(network), "all to see all again", PATIENCE_S)
                last = set((first | edits).values())
                until(lambda last=last: is_at_rest(client, last), "the verdicts", PATIENCE_S)
            assert [each for each in verdicts(client) if len(set(each)) > 1] == []
            assert set(Counter(value for value, *_ in verdicts(client)).values()) == {1}
            assert client.board.get("unsent/mail") == 0
