"""Envelopes on disk and jobs on their way: what the first release wrote is read, and it reads ours.

It passes over what stands behind the fields that it knows.
"""

import msgspec
import pytest

from protocols.tasks.messages import Assign, Job
from protocols.tasks.records import Envelope
from protocols.wire import encode

TRACEPARENT = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
STATE = "congo=t61rcWkgMzE"
RELEASED: list[tuple[msgspec.Struct, str]] = [
    (
        Envelope(
            "echo", "1", "auction", b"", 1000, 0, 2, 0, 0, TRACEPARENT, "mother", 1, "default",
            "anna", ("gpu",), "anna", "k",
        ),
        "dc0011a46563686fa131a761756374696f6ec400cd03e800020000d93730302d346266393266333537376233"
        "34646136613363653932396430653065343733362d303066303637616130626139303262372d3031a66d6f74"
        "68657201a764656661756c74a4616e6e6191a3677075a4616e6e61a16b",
    ),
    (
        Job("t", 1, 2, msgspec.Raw(b"\x07"), 1000, 0, 1, TRACEPARENT, "mother", "default", "anna",
            False, 3, 4),
        "9ea174010207cd03e80001d93730302d3462"
        "6639326633353737623334646136613363653932396430653065343733362d30306630363761613062613930"
        "3262372d3031a66d6f74686572a764656661756c74a4616e6e61c20304",
    ),
]  # fmt: skip


@pytest.mark.parametrize(("now", "then"), RELEASED, ids=["envelope", "job"])
def test_a_trace_state_stands_behind_what_the_release_wrote(now: msgspec.Struct, then: str) -> None:
    frozen = bytes.fromhex(then)
    assert msgspec.msgpack.decode(frozen, type=type(now)) == now
    with_state = msgspec.structs.replace(now, tracestate=STATE)
    known = msgspec.msgpack.decode(frozen)
    assert msgspec.msgpack.decode(encode(with_state))[: len(known) + 1] == [*known, STATE]


def test_a_trace_state_of_another_peer_is_not_longer_than_ours() -> None:
    job = msgspec.structs.replace(RELEASED[1][0], tracestate="a=" + "1" * 511)
    with pytest.raises(msgspec.ValidationError, match="512"):
        msgspec.msgpack.decode(encode(Assign("lot", "echo", "1", (job,))), type=Assign)
