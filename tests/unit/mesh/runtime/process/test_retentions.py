"""When an absent peer's longer retention stops counting."""

import json
from types import SimpleNamespace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from mesh.runtime.process.retentions import FILE, Retentions
from protocols.gossip.events import PeerRevoked
from protocols.identity import PEER_ID_BYTES, text_id
from protocols.signals import MemberDown, MemberForgotten

ANNA, YEAR_MS = b"a" * PEER_ID_BYTES, 365 * 86_400_000


@pytest.mark.parametrize(
    ("event", "counts"),
    [
        (MemberDown(ANNA, "anna", 1, "dead"), True),
        (MemberForgotten(ANNA, may_return=True), True),
        (MemberForgotten(ANNA, may_return=False), False),
        (PeerRevoked(ANNA, "anna", "revoked", "", ANNA), False),
    ],
)
def test_an_absent_peers_retention_counts_for_as_long_as_it_may_return(tmp_path, event, counts):
    (tmp_path / FILE).write_text(json.dumps({text_id(ANNA): YEAR_MS}))
    core, told = SimpleNamespace(gossip=SimpleNamespace(record_of=lambda peer: None)), []
    retentions = Retentions(tmp_path, core, SimpleNamespace(submit=told.append), None)

    async def hear():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(retentions.run)
            await wait_all_tasks_blocked()
            if isinstance(event, retentions.hears):
                retentions.notify(event)
            await wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()

    trio.run(hear)
    assert [each.age_ns // 10**6 for each in told] == ([YEAR_MS] if counts else [YEAR_MS, 0])
