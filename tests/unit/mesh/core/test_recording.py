"""The flight recorder without I/O: what was recorded is replayed to the same state."""

import contextlib
import random
import sys
from pathlib import Path

import msgspec
import pytest

from mesh.core.image import NotAnImage, state_digest, thaw
from mesh.core.peer import PeerCore
from mesh.core.recorded_core import RESUME_NS, Tape
from mesh.core.recording import FORMAT, MAGIC, Opening, framed, read_blocks
from mesh.storage.recorder import IMAGE_SHARE
from protocols.errors import Refused
from protocols.machine import Now
from protocols.tasks.commands import AnswerQuestion, Drain, QuestionsTold, SubmitTasks, TaskSpec
from protocols.wire import encode
from simulations.recorded_answers import Diverged
from simulations.reexecute import Moment, NotReplayable, is_recording, reexecute
from tests.support.core.flight import INPUT, Flight

SMALL = 800_000
"""A limit that makes a few dozen tasks fill several segments."""
NOISE = random.Random(1).randbytes(10_000)


def segments(folder: Path) -> list[Path]:
    return sorted(folder.glob("*.rec"))


def test_a_replay_comes_to_the_same_state(tmp_path: Path) -> None:
    flight = Flight(tmp_path)
    flight.run(20)
    flight.core.close(in_order=True)
    replayed = reexecute(tmp_path)
    assert replayed.ending == "closed"
    assert replayed.state == state_digest(flight.inner)
    assert replayed.inputs > 40
    assert flight.told == []


def test_an_image_leaves_the_core_with_ordinary_dictionaries(tmp_path: Path) -> None:
    core = Flight(tmp_path).inner
    for attributes in map(vars, (core, core.partitions, core.version)):
        # Only its size shows that a dictionary shares its keys, which makes attributes slow.
        assert sys.getsizeof(attributes) == sys.getsizeof(dict(attributes.items()))


def test_large_blocks_are_compressed_and_replayed(tmp_path: Path) -> None:
    flight = Flight(tmp_path)
    for _ in range(20):
        flight.core.receive(b"s" * 32, bytes(500_000), flight.now)
        flight.run(1)
    flight.core.close(in_order=True)
    assert sum(path.stat().st_size for path in segments(tmp_path)) < 1_000_000
    assert reexecute(tmp_path).state == state_digest(flight.inner)


def test_a_replay_goes_on_from_segment_to_segment(tmp_path: Path) -> None:
    flight = Flight(tmp_path, 4 * SMALL)
    for filled in (1, 2):
        flight.run(20)
        fill_a_segment(flight, tmp_path, filled)
    flight.run(20)
    flight.core.close(in_order=True)
    assert len(segments(tmp_path)) > 2
    whole = reexecute(tmp_path)
    assert whole.segments == len(segments(tmp_path))
    assert whole.state == state_digest(flight.inner)


def test_the_last_segments_are_enough(tmp_path: Path) -> None:
    flight = Flight(tmp_path, 4 * SMALL)
    for filled in (1, 2):
        flight.run(20)
        fill_a_segment(flight, tmp_path, filled)
    flight.run(20)
    flight.core.close(in_order=True)
    for path in segments(tmp_path)[:-2]:
        path.unlink()
    replayed = reexecute(tmp_path)
    assert replayed.segments == 2
    assert replayed.state == state_digest(flight.inner)


def fill_a_segment(flight: Flight, folder: Path, filled: int = 1) -> None:
    """Record frames that leave no state behind, until so many segments are full."""
    for _ in range(1000):
        flight.core.receive(b"s" * 32, NOISE, flight.now)
        flight.round()
        if segments(folder)[filled:]:
            return
    raise AssertionError("the segment never ended")


def test_questions_and_their_answers_are_replayed(tmp_path: Path) -> None:
    flight = Flight(tmp_path, SMALL)
    asked = msgspec.Raw(encode({"text": "Ship it?", "options": ["yes", "no"]}))
    flight.core.submit(SubmitTasks(1 << 20, (TaskSpec("mesh.people", asked),)), flight.now)
    fill_a_segment(flight, tmp_path)
    (question,) = flight.inner.tasks.untold()
    flight.core.submit(QuestionsTold((question,)), flight.now)
    answer = AnswerQuestion(1, question, msgspec.Raw(encode("yes")), "ana", flight.credential)
    flight.core.submit(answer, flight.now)
    flight.run(5)
    flight.core.close(in_order=True)
    assert flight.told == []
    answered = flight.inner.tasks.question(question)
    assert answered is not None
    assert answered.state == "done"
    assert len(segments(tmp_path)) > 2
    for path in segments(tmp_path)[:-2]:
        path.unlink()
    assert reexecute(tmp_path).state == state_digest(flight.inner)


def test_a_segment_can_be_replayed_alone(tmp_path: Path) -> None:
    flight = Flight(tmp_path, SMALL)
    flight.run(120)
    links = [reexecute(path).digest for path in segments(tmp_path)]
    assert links[-1] == reexecute(tmp_path).digest
    assert len(set(links)) == len(links)


def test_a_refused_command_is_refused_again_in_the_replay(tmp_path: Path) -> None:
    flight = Flight(tmp_path)
    with pytest.raises(Refused):
        flight.core.submit(SubmitTasks(1, (TaskSpec("unheard", INPUT),)), flight.now)
    flight.run(1)
    flight.core.close(in_order=True)
    moments: list[Moment] = []
    reexecute(tmp_path, watch=lambda moment, core: moments.append(moment))
    assert sum("unheard" in moment.refused for moment in moments) == 1
    assert [moment.number for moment in moments] == list(range(1, len(moments) + 1))
    assert any(moment.sent for moment in moments)


def test_a_value_as_deep_as_a_client_may_send_is_read_back(tmp_path: Path) -> None:
    flight = Flight(tmp_path)
    deep = b"\x91" * 900 + b"\xc0"
    frame = b"\x94\x01" + deep
    with pytest.raises(Refused):
        flight.core.submit(SubmitTasks(1, (TaskSpec("echo", msgspec.Raw(deep)),)), flight.now)
    flight.core.receive(b"s" * 32, frame, flight.now)
    flight.run(1)
    flight.core.close(in_order=True)
    assert reexecute(tmp_path).state == state_digest(flight.inner)


def test_a_step_that_raised_raises_again_in_the_replay(tmp_path: Path) -> None:
    flight = Flight(tmp_path)
    flight.run(3)
    with pytest.raises(AssertionError, match="never made"):
        flight.core.recorded(10_000)
    flight.core.close(in_order=False)
    replayed = reexecute(tmp_path)
    assert replayed.ending == "raised"
    assert "never made" in replayed.error


def test_a_recording_that_was_cut_replays_to_its_last_whole_block(tmp_path: Path) -> None:
    flight = Flight(tmp_path)
    flight.run(10)
    (path,) = segments(tmp_path)
    data = path.read_bytes()
    whole = reexecute(path)
    path.write_bytes(data[:-1])
    cut = reexecute(path)
    assert cut.ending == whole.ending == "cut"
    assert cut.digest != whole.digest
    assert 0 < whole.inputs - cut.inputs < 5


def test_a_recording_that_is_cut_at_any_byte_replays_or_is_refused(tmp_path: Path) -> None:
    flight = Flight(tmp_path)
    flight.run(3)
    (path,) = segments(tmp_path)
    data = path.read_bytes()
    inputs = []
    for size in range(0, len(data), 997):
        path.write_bytes(data[:size])
        with contextlib.suppress(NotReplayable):
            inputs.append(reexecute(path).inputs)
    assert inputs == sorted(inputs)
    assert inputs[-1] > 0


def test_a_damaged_block_is_named(tmp_path: Path) -> None:
    flight = Flight(tmp_path)
    flight.run(10)
    (path,) = segments(tmp_path)
    data = bytearray(path.read_bytes())
    data[-700] ^= 1
    path.write_bytes(data)
    with pytest.raises(NotReplayable, match=r"block [0-9]+ at byte [0-9]+ is damaged"):
        reexecute(path)


def test_a_file_that_is_not_a_recording_is_refused(tmp_path: Path) -> None:
    foreign = tmp_path / "holiday.jpg"
    foreign.write_bytes(b"\xff\xd8\xff\xe0 and so on")
    assert not is_recording(foreign)
    with pytest.raises(NotReplayable, match=r"holiday.jpg: it is not a recording"):
        reexecute(foreign)
    with pytest.raises(NotReplayable, match="no segments"):
        reexecute(tmp_path)
    with pytest.raises(NotReplayable, match="cannot read"):
        reexecute(tmp_path / "missing.rec")


@pytest.mark.parametrize("number", [FORMAT - 1, FORMAT + 1])
def test_a_recording_in_another_format_is_refused(tmp_path: Path, number: int) -> None:
    flight = Flight(tmp_path)
    (path,) = segments(tmp_path)
    opening = next(read_blocks(memoryview(path.read_bytes())))
    assert isinstance(opening, Opening)
    other = msgspec.structs.replace(opening, format=number)
    path.write_bytes(MAGIC + framed(0, encode(other)))
    with pytest.raises(
        NotReplayable, match=rf"format {number}, and this release .* {FORMAT}.*1\.2\.3"
    ):
        reexecute(path)
    assert flight.told == []


def test_the_boot_to_replay_is_chosen_by_its_number(tmp_path: Path) -> None:
    for boot in (1, 2):
        flight = Flight(tmp_path, boot=boot)
        flight.run(boot)
        flight.core.close(in_order=True)
    assert reexecute(tmp_path).boot == 2
    assert reexecute(tmp_path, boot=1).boot == 1
    with pytest.raises(NotReplayable, match="boots 1, 2, not 3"):
        reexecute(tmp_path, boot=3)


def test_signatures_that_are_made_while_taking_the_outputs_are_replayed(
    tmp_path: Path, monkeypatch
) -> None:
    take_outward = PeerCore.take_outward

    def sign_and_take(core):
        core._relay._keyring.sign("envelope", b"as for a relay")  # noqa: SLF001
        return take_outward(core)

    monkeypatch.setattr(PeerCore, "take_outward", sign_and_take)
    flight = Flight(tmp_path)
    flight.run(3)
    flight.core.close(in_order=True)
    assert reexecute(tmp_path).ending == "closed"


def test_a_replay_that_behaves_differently_is_noticed(tmp_path: Path) -> None:
    flight = Flight(tmp_path)
    flight.run(3)
    # Told behind the recorder's back, as a bug or another release would do something else.
    flight.inner.submit(Drain(), flight.now)
    for _ in range(5):
        flight.round()
    with pytest.raises(Diverged, match="sent something else"):
        reexecute(tmp_path)


def test_a_replay_that_ends_in_another_state_is_noticed(tmp_path: Path) -> None:
    flight = Flight(tmp_path)
    flight.run(3)
    flight.inner.hosted_skills()
    flight.inner.tasks.submit(Drain(), flight.now)
    flight.core.close(in_order=True)
    with pytest.raises(Diverged, match="another state"):
        reexecute(tmp_path)


def test_a_recording_contains_no_keys(tmp_path: Path) -> None:
    flight = Flight(tmp_path)
    flight.run(3)
    flight.core.close(in_order=True)
    for path in segments(tmp_path):
        data = path.read_bytes()
        assert bytes([7]) * 32 not in data
        assert b"x" * 200 in data, "payloads are"


def test_a_disk_error_ends_the_recording_but_not_the_peer(tmp_path: Path) -> None:
    flight = Flight(tmp_path)
    flight.run(3)
    flight.files.failure = "the disk is full"
    flight.run(3)
    assert flight.told == ["the disk is full"]
    assert flight.settled == 6


def test_a_stopped_recording_starts_again_after_a_while(tmp_path: Path) -> None:
    flight = Flight(tmp_path)
    flight.run(3)
    flight.files.failure = "the disk is full"
    flight.run(3)
    flight.files.failure = ""
    flight.now = Now(flight.now.monotonic_ns + RESUME_NS, flight.now.wall_ns + RESUME_NS)
    flight.run(3)
    assert flight.told == ["the disk is full", ""]
    flight.core.close(in_order=True)
    assert [path.name for path in segments(tmp_path)] == [
        "000001-000001.rec",
        "000001-000003.rec",
        "000001-000004.rec",
    ]
    replayed = reexecute(tmp_path)
    assert replayed.segments == 2, "what came before the gap is another story"
    assert replayed.state == state_digest(flight.inner)


def test_a_state_too_large_for_its_limit_is_not_recorded(tmp_path: Path) -> None:
    flight = Flight(tmp_path, limit=IMAGE_SHARE * 1000)
    flight.run(3)
    assert flight.settled == 3
    (reason,) = flight.told
    assert "a quarter of the flight recording's limit of 3.9 KiB" in reason
    assert segments(tmp_path) == []


@pytest.mark.parametrize(
    "hostile",
    [
        b"cos\nsystem\n(S'true'\ntR.",
        b"cbuiltins\neval\n(S'1'\ntR.",
        b"cbuiltins\ngetattr\n(cmesh.core.peer\nPeerCore\nS'__init__'\ntR.",
        b"cmesh.core.image\nsys\n.",
        b"cmesh.core.peer\nrandom\n.",
        b"cprotocols.errors\nMeshError\n.",
        b"not a pickle",
        b"",
    ],
)
def test_an_image_makes_nothing_but_a_core(hostile: bytes) -> None:
    with pytest.raises(NotAnImage):
        thaw(hostile, {})


def pushed(text: str) -> bytes:
    return b"X" + len(text).to_bytes(4, "little") + text.encode()


def named(module: str, name: str) -> bytes:
    return pushed(module) + pushed(name) + b"\x93"


def test_an_image_changes_no_class() -> None:
    before = dict(vars(Tape))
    # A pickle may set attributes of whatever it holds: here `__eq__` and `hidden`.
    changes = pushed("__eq__") + named("builtins", "set") + pushed("hidden") + b"\x88"
    hostile = named("mesh.core.recorded_core", "Tape") + b"N}(" + changes + b"u\x86b"
    with pytest.raises(NotAnImage, match="changes the class Tape"):
        thaw(b"\x80\x05" + hostile + b".", {})
    assert dict(vars(Tape)) == before


def test_an_image_cannot_reach_the_unpickler_that_restricts_its_classes() -> None:
    # One that is built within could be asked for any class of any module.
    finder = named("mesh.core.image", "_Thawing") + b")\x81"
    method = named("builtins", "getattr") + finder + pushed("find_class") + b"\x86R"
    with pytest.raises(NotAnImage, match="it names mesh"):
        thaw(b"\x80\x05" + method + b".", {})
