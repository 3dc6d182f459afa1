"""The frozen formats of claims, replaced attempts and tasks' vectors."""

import pytest

from protocols.blackboard.log.ops import Attempt, AttemptOp, AttemptWriteBackOp, decode_op
from protocols.board_vectors import Dependency
from protocols.reactions.version_claims import Claimant, ClaimVersion
from protocols.tasks.messages import AttemptsReplaced, JobKey
from protocols.wire import encode

PUT = (b"w" * 32, 1, 2, "a/b", "register", b"", "put", b"\x07", (), 3)
ATTEMPTS = {"attempt": Attempt(b"t", 1, 4), "retries": (Attempt(b"u", 2, 5),)}
OPS = [AttemptOp(*PUT, **ATTEMPTS), AttemptWriteBackOp(*PUT, **ATTEMPTS)]
FROZEN = [
    (
        OPS[0],
        "dc0011c42077777777777777777777777777777777777777777777777777777777777777770102a3612f62a8"
        "7265676973746572c400a3707574c40107900300c400c400c09093c4017401049193c401750205",
    ),
    (
        OPS[1],
        "dc0012c42077777777777777777777777777777777777777777777777777777777777777770102a3612f62a8"
        "7265676973746572c400a3707574c40107900300c400c400c090930000c093c4017401049193c401750205",
    ),
    (
        ClaimVersion("n", Claimant("r", "t", 1)),
        "94ac636c61696d732e636c61696da16e83a372756ea172a47461736ba174a7617474656d707401c0",
    ),
    (AttemptsReplaced((JobKey("t", 1),)), "92ae7461736b732e7265706c616365649192a17401"),
    (
        Dependency(b"w" * 32, 1, 2, ((4, 5),), 6, 7),
        "96c42077777777777777777777777777777777777777777777777777777777777777770102919204050607",
    ),
]


@pytest.mark.parametrize(("value", "frozen"), FROZEN, ids=[type(it).__name__ for it, _ in FROZEN])
def test_the_bytes_are_frozen(value, frozen):
    assert encode(value).hex() == frozen


@pytest.mark.parametrize("op", OPS)
def test_an_op_is_told_from_the_others_by_its_length(op):
    assert decode_op(encode(op)) == op
