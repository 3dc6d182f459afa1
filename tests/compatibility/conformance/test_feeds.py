"""The rows and messages of the feeds of ends. These bytes change only with a new format version."""

import msgspec
import pytest

from protocols.tasks.events import EndedRun
from protocols.tasks.messages import EndsTold, EndsWanted
from protocols.tasks.rows.tables import Ends
from protocols.wire import encode

WANTED = EndsWanted(request=1, partition=2, feed=1, after=3)
RUN = EndedRun(
    number=1, task="t", skill="s", version="v", state="done", is_workflow=True, parent="p", key="k",
    principal="c", tags=(("a", "b"),), traceparent="x", accepted_wall_ns=2, redriven_wall_ns=3,
    settled_wall_ns=4, attempts=5, spent=(6, 7, 8, 9), accepted_by=b"a", cancelled_by="b",
    error_kind="e", error_message="m", input=b"i", result=b"r", input_schema=b"j",
    result_schema=b"q",
)  # fmt: skip
FROZEN = [
    (Ends(first=1, later=2), "930102c0"),
    (WANTED, "95b17461736b732e656e64732d77616e74656401020103"),
    (
        EndsTold(WANTED, runs=(msgspec.Raw(b"\x07"),), reached=4, last=5),
        "95af7461736b732e656e64732d746f6c6495b17461736b732e656e64732d77616e7465640102010391070405",
    ),
    (
        msgspec.structs.replace(RUN, steps=b"s"),
        "dc001b01a174a173a176a4646f6e65c3a170a16ba1639192a161a162a178020304059406070809c40161a162"
        "a165a16dc40169c40172c4016ac40171c40173c0929090",
    ),
]


@pytest.mark.parametrize(("value", "text"), FROZEN, ids=[type(each).__name__ for each, _ in FROZEN])
def test_the_bytes_are_frozen(value, text):
    assert encode(value).hex() == text
    assert msgspec.msgpack.decode(bytes.fromhex(text), type=type(value)) == value


def test_a_run_from_a_leader_that_sends_no_steps_is_read():
    text = (
        "dc001801a174a173a176a4646f6e65c3a170a16ba1639192a161a162a178020304059406070809c40161a162"
        "a165a16dc40169c40172c4016ac40171"
    )
    assert msgspec.msgpack.decode(bytes.fromhex(text), type=EndedRun) == RUN
