"""How tasks lie in a partition's rows, and what peers send to its leader.

These bytes change only with a new format version. A new field goes at the end, with a default.
"""

import msgspec
import pytest

from mesh.definitions.limits import DRAWN_MARK
from protocols.tasks import ids, messages
from protocols.tasks.commands import TaskSpec
from protocols.tasks.records import (
    Accepted,
    AttemptSnapshot,
    Envelope,
    Frozen,
    StepSnapshot,
    TasksFrozen,
    TaskSnapshot,
)
from protocols.tasks.rows import tables
from protocols.tasks.state.steps import MAIL
from protocols.wire import encode

SEVEN = msgspec.Raw(b"\x07")
TASK = TaskSnapshot(
    envelope=Envelope("s", "1", "auction", b"", 1, 2, 3, 4, 5, "", "", 0, "", "", stands_for="o"),
    accepted=Accepted("t", SEVEN, "k", 6, "", True),
    accepted_wall_ns=8,
    fingerprint=b"f",
    failures=1,
    losses=2,
    refusals=3,
    history=(AttemptSnapshot(1, "lot", b"p", 9, 0, "", ""),),
    settled_wall_ns=0,
    end=None,
    steps=(
        StepSnapshot("1", "note", "n", "done", SEVEN),
        StepSnapshot("m", MAIL, "news", "open", SEVEN),
    ),
    state=SEVEN,
    parts=(SEVEN,),
)
FROZEN = [
    (
        messages.Adopt(term=1, jobs=(messages.JobKey("t", 2),)),
        "93ab7461736b732e61646f7074019192a17402",
    ),
    (
        messages.MoveJobs((messages.MovingJob("t", 2, "s", "1", ("l",)),)),
        "92af7461736b732e6d6f76652d6a6f62739195a17402a173a13191a16c",
    ),
    (
        messages.JobMoved(messages.JobKey("t", 2), None),
        "93af7461736b732e6a6f622d6d6f76656492a17402c0",
    ),
    (
        messages.SpentLateAck(messages.JobKey("t", 2)),
        "92b47461736b732e7370656e742d6c6174652d61636b92a17402",
    ),
    (
        messages.SpentLate(messages.MovingJob("t", 2, "s", "1", ("l",)), (1, 2, 3, 4)),
        "93b07461736b732e7370656e742d6c61746595a17402a173a13191a16c9401020304",
    ),
    (messages.FindTask(request=1, task="t", partition=2), "94aa7461736b732e66696e6401a17402"),
    (
        messages.Redirect(request=1, partition=messages.PENDING, task="t"),
        "95ae7461736b732e726564697265637401fda17490",
    ),
    (
        messages.CancelTask(
            request=1, task="t", said=b"s", signature=b"g", force=True, partition=2
        ),
        "98b17461736b732e63616e63656c2d7461736b01a174c40173c40167c302c2",
    ),
    (
        messages.MessageGiven(1, "t", "m", "n", SEVEN, partition=2),
        "9aad7461736b732e6d65737361676501a174a16da16e0702a0c400c400",
    ),
    (
        messages.AnswerGiven(1, SEVEN, b"s", bytes(64), b"c", task="t", partition=2),
        "99ac7461736b732e616e737765720107c40173c4400000000000000000000000000000000000000000000000"
        "0000000000000000000000000000000000000000000000000000000000000000000000000000000000c40163"
        "a17402c400",
    ),
    (
        messages.FollowTasks(tasks=("t",), partition=1, round=2),
        "94ac7461736b732e666f6c6c6f7791a1740102",
    ),
    (
        messages.TasksEnded(ends=(), round=1, moved=(("t", 2),)),
        "94ae7461736b732e666f6c6c6f77656490019192a17402",
    ),
    (messages.KeeperWanted(request=1, question="q"), "93ac7461736b732e6b656570657201a171"),
    (
        messages.KeeperFound(request=1, task="t", place="p", partitions=(2,), importing=(5,)),
        "97b27461736b732e6b65657065722d666f756e6401a174a1709102910590",
    ),
    (
        messages.QuestionsFound(request=1, questions=(), left=2, partitions=(3,), importing=(5,)),
        "97b57461736b732e7175657374696f6e732d666f756e640190029103910590",
    ),
    (
        messages.TasksTold(
            request=1,
            views=(SEVEN,),
            skip=2,
            left=3,
            partitions=(4,),
            importing=(5,),
            searched_to=(6, "t"),
        ),
        "98ac7461736b732e6c69737465640191070203910491059206a174",
    ),
    (
        messages.RedriveTold(
            request=1,
            tasks=("t",),
            refused=(("u", "why"),),
            partitions=(2,),
            importing=(5,),
            waiting=(("u", "v"),),
            resumed=("w",),
        ),
        "9bae7461736b732e726564726976656e0191a1749192a175a3776879910291059192a175a17691a177c000c2",
    ),
    (
        messages.SubmitBatch(
            request=1, partition=2, specs=SEVEN, is_awaited=True, is_dry_run=False
        ),
        "97ac7461736b732e7375626d6974010207c3c2c2",
    ),
    (
        messages.SubmitAnswer(
            1, copies=2, refusal="r", message="m", retry_ms=3, index=4, moved=((5, 6),)
        ),
        "98af7461736b732e7375626d69747465640102a172a16d030491920506",
    ),
    (
        messages.ImportChunk(number=1, partition=2, offset=3, size=4, data=b"d"),
        "96ac7461736b732e696d706f727401020304c40164",
    ),
    (
        messages.ImportProgress(number=1, partition=2, offset=3),
        "94ae7461736b732e696d706f72746564010203",
    ),
    (
        messages.ClaimKeys(partition=1, claimant=2, claims=(messages.KeyClaim("t", b"f", "s"),)),
        "94b07461736b732e636c61696d2d6b65797301029196a174c40166a173a0c2c2",
    ),
    (
        messages.ClaimsAnswer(claimant=1, verdicts=(("t", "s", messages.SHARED),)),
        "93b27461736b732e6b6579732d636c61696d6564019193a174a173fb",
    ),
    (
        messages.VerifyClaims(claimant=1, claims=(("t", 2),)),
        "93b37461736b732e7665726966792d636c61696d73019192a17402",
    ),
    (
        messages.ClaimsUnused(claimant=1, claims=(("t", 2),)),
        "93b37461736b732e636c61696d732d756e75736564019192a17402",
    ),
    (
        TaskSpec("s", SEVEN, id="t"),
        "de0022a5736b696c6ca173a5696e70757407a776657273696f6ea0a36b6579a0a87374726174656779a7"
        "61756374696f6ea2746fc400aa74696d656f75745f6d7300ab646561646c696e655f6d7300a772657472"
        "696573ffa87072696f7269747900a97765696768745f757300a662756467657400ab7472616365706172"
        "656e74a0a6706172656e74a0a5646570746800a57370616365a764656661756c74a97072696e63697061"
        "6ca0a8726571756972657390a96578636c7573697665c0a97375626d6974746572a0aa74726163657374"
        "617465a0a76261636b6f666690a7617474656d707400a5706c616365a0a56672657368c2a57465726d73"
        "c0ab66696e6765727072696e74c400a26964a174aa7374616e64735f666f72a0a47461677390aa69735f"
        "6f6e655f776179c2ac7375626d69747465645f6279a0ac746f6b656e5f627564676574c0a973656e7369"
        "74697665c400",
    ),
    (
        Frozen(task=TASK, told=("q",)),
        "92dc0016dc0023a173a131a761756374696f6ec4000102030405a0a000a0a090a0c0a090c2c0c2a16f9000a0"
        "00c400c000c400c0c0c4009097a17407a16b06a0c3c40008c40166010203919a01a36c6f74c401700900a0a0"
        "00c400a000c090000092dc001ba131a46e6f7465a16ea4646f6e6507a0a0a0c0000000a0c40000c2c400c2a0"
        "c0c2c0ffc0c400c400c400dc001ba16da46d61696ca46e657773a46f70656e07a0a0a0c0000000a0c40000c2"
        "c400c2a0c0c2c0ffc0c400c400c40007900090c0c09107c40091a171",
    ),
    (TasksFrozen(tasks=("t",), is_certain=True), "93ac7461736b732e636f7069656491a174c3"),
    (tables.Forward(partition=1, nonce=2), "920102"),
    (
        tables.Staged(changes=((b"k", b"v"), (b"l", None)), is_last=True),
        "929292c4016bc4017692c4016cc0c3",
    ),
]
ROWS = {
    b"t/t\x00h": (
        "94dc0016dc0023a173a131a761756374696f6ec4000102030405a0a000a0a090a0c0a090c2c0c2a16f9000a0"
        "00c400c000c400c0c0c4009097a17407a16b06a0c3c40008c40166010203919a01a36c6f74c401700900a0a000"
        "c400a000c090000090c0900090c0c090c4000491a171c0"
    ),
    b"t/t\x00v": ("92079107"),
    b"t/t\x00s1": (
        "9200dc001ba131a46e6f7465a16ea4646f6e6507a0a0a0c0000000a0c40000c2c400c2a0c0c2c0ffc0c400c4"
        "00c400"
    ),
    b"t/t\x00mm": (
        "9201dc001ba16da46d61696ca46e657773a46f70656e07a0a0a0c0000000a0c40000c2c400c2a0c0c2c0ffc0"
        "c400c400c400"
    ),
}


@pytest.mark.parametrize(("value", "text"), FROZEN, ids=[type(each).__name__ for each, _ in FROZEN])
def test_the_bytes_are_frozen(value, text):
    assert encode(value).hex() == text
    assert msgspec.msgpack.decode(bytes.fromhex(text), type=type(value)) == value


def test_the_rows_of_a_task_are_frozen():
    assert {key: value.hex() for key, value in tables.rows_of(TASK, ("q",), 4)} == ROWS
    ((prefix, rows),) = tables.grouped((key, bytes.fromhex(text)) for key, text in ROWS.items())
    stored = tables.read_task(prefix, rows)
    assert (stored.whole, stored.head.rank, stored.head.told) == (TASK, 4, ("q",))


def test_a_head_without_the_numbers_of_its_ends_is_read():
    earlier = b"\x93" + bytes.fromhex(ROWS[b"t/t\x00h"])[1:-1]
    assert tables.read_task(b"t/t\0", {b"h": earlier}).head.ends is None


def test_an_attempt_without_an_agent_is_read():
    earlier = bytes.fromhex("9901a36c6f74c401700900a0a000c400")
    assert msgspec.msgpack.decode(earlier, type=AttemptSnapshot) == TASK.history[0]


def test_a_step_without_a_confidence_is_read():
    earlier = "9200dc0016a131a46e6f7465a16ea4646f6e6507a0a0a0c0000000a0c40000c2c400c2a0c0c2c0"
    assert tables.step_decoder.decode(bytes.fromhex(earlier)) == (0, TASK.steps[0])


def test_a_step_of_format_2_is_read():
    earlier = "9200dc0015a131a46e6f7465a16ea4646f6e6507a0a0a0c0000000a0c40000c2c400c2a0c0c2"
    assert tables.step_decoder.decode(bytes.fromhex(earlier)) == (0, TASK.steps[0])


def test_a_long_input_has_rows_of_its_own():
    value = msgspec.Raw(encode(bytes(2 * 1024 * 1024)))
    accepted = msgspec.structs.replace(TASK.accepted, input=value)
    rows = dict(tables.rows_of(msgspec.structs.replace(TASK, accepted=accepted)))
    assert rows[b"t/t\0i"] + rows[b"t/t\0i\xff\0\1"] == bytes(value)
    ((prefix, mine),) = tables.grouped(tables.joined(rows)[0].items())
    assert tables.read_task(prefix, mine).whole.accepted == accepted


def test_the_keys_of_the_other_tables_and_the_verdicts_are_frozen():
    assert tables.forwarding_row("t", 1, 2) == (b"f/t", b"\x92\x01\x02")
    assert (tables.register_row("name", b"v"), tables.STAGED) == ((b"r/name", b"v"), b"w/")
    verdicts = ("NOT_HERE", "UNKNOWN", "PENDING", "GRANTED", "SHARED", "CONFLICT", "FOREIGN")
    assert [getattr(messages, name) for name in verdicts] == [-1, -2, -3, -4, -5, -6, -7]


def test_ids_and_their_partitions_are_frozen():
    assert ids.keyed_id("default", "k") == "bnaykt34z7fw7m6t3kzf"
    assert ids.keyed_id("default", f"k{DRAWN_MARK}abc") == "rvqyifjmj5yoxxgnuabc"
    assert ids.keyed_id("default", f"k{DRAWN_MARK}bbccabc").endswith("bbccabc")
    numbered = [ids.keyed_id("default", f"k/#{n}{DRAWN_MARK}abc") for n in (0, 1, 32768)]
    assert numbered == ["cvyokjptub74q3vipabc", "cvyokjptubahf3vipabc", "zkrshxrfea45fgoipabc"]
    peer = bytes([0xFF, 0xBF]) + bytes(30)
    assert (ids.peer_tag(peer), ids.local_hint_of(peer)) == ("76", "aaaa77757")
    assert ids.local_hint_of(peer, boot=34) == "bcaa77757"
    assert ids.keyed_id("default", f"k{DRAWN_MARK}77757")[15:] == "77757"
    assert ids.keyed_id("default", f"k{DRAWN_MARK}aaaa77757")[15:] == "aaaa77757"
    assert (DRAWN_MARK, ids.LOCAL_MARK, ids.hint_for(255)) == ("/~p~", "77", "ah7")
    assert [ids.partition_of(task, 16) for task in ("xyzabc", "xyz777", "?")] == [2, 15, 0]
    assert [ids.partition_of_name(name, 16) for name in ("a", "b", "c")] == [12, 15, 7]
