"""What callers of the strong board are told, above all where no quorum answers."""

from typing import Any

import msgspec
import pytest
import trio
import trio.testing

from mesh.runtime.local_server.data.strong import StrongService
from mesh.runtime.local_server.vector_waits import VectorWaits
from mesh.runtime.local_server.waits import TrioWaits
from protocols.errors import Refused
from protocols.voting.commands import PutInOrder, TakeBack
from protocols.voting.events import PutInOrderDone
from protocols.voting.ledger import HeldLease, Result
from tests.support.protocols.boards import Peer

WRITE = {"do": "transact", "writes": {"a": 1}}
READ = {"do": "transact", "reads": ["a"]}
LEASE = {"do": "acquire", "name": "a", "holder": "anna", "ttl_ms": 1_000}


class SilentLog:
    """Takes requests, and answers none."""

    def __init__(self, is_known: bool) -> None:
        self.is_known = is_known
        self.taken_back: list[int] = []

    def submit(self, command: msgspec.Struct) -> None:
        if isinstance(command, TakeBack):
            if self.is_known:
                raise Refused("OutcomeUnknown", "others know of it")
            self.taken_back.append(command.request)

    def flush(self) -> None:
        pass


@pytest.mark.parametrize(
    ("action", "is_known", "kind"),
    [
        (WRITE, True, "OutcomeUnknown"),
        (LEASE, True, "OutcomeUnknown"),
        (READ, True, "NoQuorum"),
        (WRITE, False, "NoQuorum"),
        (LEASE, False, "NoQuorum"),
    ],
)
async def test_only_where_nothing_has_changed_it_is_said_so(
    autojump_clock: trio.testing.MockClock, action: dict[str, Any], is_known: bool, kind: str
) -> None:
    log = SilentLog(is_known)
    with pytest.raises(Refused) as refused:
        await StrongService(
            log, VectorWaits(log, Peer(1).board.catch_up, TrioWaits())
        ).put_in_order({"actions": [action]})
    assert refused.value.kind == kind
    assert ("nothing has changed" in refused.value.message) == (kind == "NoQuorum")
    assert log.taken_back == ([] if is_known else [1])


async def test_who_has_a_lease_is_told_with_the_time_that_is_left() -> None:
    class Log:
        def submit(self, command: msgspec.Struct) -> None:
            assert isinstance(command, PutInOrder)
            held = Result(False, "held", lease=HeldLease("bob", 7, 9_500))
            desk.notify(PutInOrderDone(command.request, 3, 9_000, (held,)))

        def flush(self) -> None:
            pass

    desk = StrongService(Log(), VectorWaits(Log(), Peer(1).board.catch_up, TrioWaits()))
    (told,) = await desk.put_in_order({"actions": [LEASE]})
    assert told["lease"] == {"holder": "bob", "token": 7, "ends_ms": 9_500, "left_ms": 500}
