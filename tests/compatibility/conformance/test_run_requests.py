"""The bytes of the requests about a run, and the file of a history, stay readable."""

import msgspec
import pytest

from mesh.local.run_history import RunHistory
from protocols.tasks.messages import (
    NIL,
    DetailsPage,
    DetailsWanted,
    EraseTold,
    EraseWanted,
    ExportWanted,
    ForkTold,
    ForkWanted,
    HistoryPage,
    MarkedValue,
    MoveWanted,
    RunAnswer,
    RunSummary,
    StepDetail,
    StepTold,
    TasksErased,
)
from protocols.wire import encode

RUN = RunSummary("t", "order", "1", "r", "waiting", "", "", False, 2, False, "", None, 0)
PAGE = HistoryPage(RUN, (b"\x80",), (StepTold("1", "note", "now", "done"),), 3)
DETAILS = DetailsPage(
    "t", (StepDetail(PAGE.steps[0], 1, 2, 3, "by", NIL),), 4, (MarkedValue(b"{}", NIL),)
)
FROZEN = [
    (ExportWanted(1, "t", 2, True, 3, "v"), "97ac7461736b732e6578706f727401a17402c303a176"),
    (MoveWanted(1, "t", "2", "r", True, 3), "97aa7461736b732e6d6f766501a174a132a172c303"),
    (
        RunAnswer(1, page=PAGE),
        "9ab07461736b732e72756e2d616e7377657201a0a0949fa174a56f72646572a131a172a777616974696e67a0"
        "a0c202c2a0c000c00091c40180919fa131a46e6f7465a36e6f77a4646f6e65c0a0a0a000c400c2c2ffc400c4"
        "0003c0c0c0c0c0",
    ),
    (
        DetailsWanted(1, "t", "p", (2, "q"), 3),
        "97ad7461736b732e64657461696c7301a174a1709202a17103c2",
    ),
    (
        RunAnswer(1, details=DETAILS),
        "9ab07461736b732e72756e2d616e7377657201a0a0c094a17491989fa131a46e6f7465a36e6f77a4646f6e65"
        "c0a0a0a000c400c2c2ffc400c400010203a26279c0c2c0049192c4027b7dc0c0c0c0c0",
    ),
    (
        ForkWanted(1, "t", "p", "k", "2", True, False, 3),
        "9aaa7461736b732e666f726b01a174a170a16ba132c3c203a0",
    ),
    (
        RunAnswer(1, fork=ForkTold("f", "2", 1, 2, 3, 4, ("u",), True, False)),
        "9ab07461736b732e72756e2d616e7377657201a0a0c0c099a166a1320102030491a175c3c2c0c0c0",
    ),
    (EraseWanted(1, "t", 2, True, 3), "96ab7461736b732e657261736501a17402c303"),
    (
        RunAnswer(1, erased=EraseTold(2, 3, ("c",), "k", 4, 5)),
        "9ab07461736b732e72756e2d616e7377657201a0a0c0c0c098020391a163a16b0405c2c2c0c0",
    ),
    (
        TasksErased(("t",), (b"0123456789abcdef",)),
        "93b27461736b732e6572617365642d7461736b7391a17491c41030313233343536373839616263646566",
    ),
]
FILE = """{"format": "mesh-history", "format_version": 1, "run": {
    "task": "t", "skill": "order", "version": "1", "state": "waiting", "input": {"json": {"n": 7}},
    "steps": [{"place": "1", "kind": "note", "label": "f", "state": "done",
               "value": {"msgpack": "xAH/"}}],
    "blobs": {"b": "aGk="}}}"""


@pytest.mark.parametrize(
    ("message", "frozen"),
    FROZEN,
    ids=["export", "move", "answer", "details", "shown", "fork", "forked", "erase", "plan", "gone"],
)
def test_a_message_has_its_frozen_bytes(message, frozen):
    assert encode(message).hex() == frozen
    assert msgspec.msgpack.decode(bytes.fromhex(frozen), type=type(message)) == message


def test_a_file_of_the_first_format_is_read(tmp_path):
    (tmp_path / "run.json").write_text(FILE)
    history = RunHistory.load(tmp_path / "run.json")
    assert (history.input.plain, history.steps[0].value.plain) == ({"n": 7}, b"\xff")
    assert history.blobs == {"b": b"hi"}
