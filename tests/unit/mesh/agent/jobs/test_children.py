import msgspec
import pytest
import trio

from mesh.agent.jobs.children import Children
from mesh.local.errors import Refused
from mesh.local.ipc.value_encoding import encode_value
from mesh.local.messages import Keep, Kept, KeptStep, LocalJob, LocalMessage, Recall
from mesh.local.messages import Refused as RefusedMessage

JOB = LocalJob(job=7, task="parent", attempt=2, skill="write", version="1", input=encode_value({}))


class Peer:
    """Answers each request with what the test says next."""

    def __init__(self, *answers: LocalMessage) -> None:
        self.heard: list[Keep | Recall] = []
        self.children = Children(self.take)
        self._answers = list(answers)

    def take(self, message: LocalMessage) -> None:
        assert isinstance(message, Keep | Recall)
        self.heard.append(message)
        answer = self._answers.pop(0)
        self.children.receive(msgspec.structs.replace(answer, request=message.request))


def step(place: str) -> KeptStep:
    return KeptStep(place=place, kind="note", label="judge", state="done")


async def test_a_step_is_kept_for_the_attempt_that_asks() -> None:
    peer = Peer(Kept(request=0, steps=[step("3.1")]))
    kept = await peer.children.keep(JOB, "3.1", "note", "judge", encode_value(1))
    assert kept == step("3.1")
    (asked,) = peer.heard
    assert (asked.task, asked.attempt, asked.place, asked.kind) == ("parent", 2, "3.1", "note")


async def test_a_refusal_says_why_a_step_is_not_kept() -> None:
    peer = Peer(RefusedMessage(request=0, kind="Superseded", message="another attempt runs"))
    with pytest.raises(Refused, match="another attempt runs") as caught:
        await peer.children.keep(JOB, "1", "begin", "judge", encode_value(None))
    assert caught.value.kind == "Superseded"


async def test_a_step_is_kept_again_when_the_peer_says_later(autojump_clock: object) -> None:
    busy = RefusedMessage(request=0, kind="Busy", message="full", retry_after_ms=2000)
    peer = Peer(busy, Kept(request=0, steps=[step("1")]))
    began = trio.current_time()
    assert await peer.children.keep(JOB, "1", "note", "judge", encode_value(1)) == step("1")
    assert trio.current_time() == began + 2
    assert len({asked.request for asked in peer.heard}) == 2


async def test_all_pages_of_a_history_are_recalled() -> None:
    peer = Peer(
        Kept(request=0, steps=[step("1"), step("2")], left=1), Kept(request=0, steps=[step("3")])
    )
    assert await peer.children.recall(JOB) == [step("1"), step("2"), step("3")]
    assert [asked.after for asked in peer.heard if isinstance(asked, Recall)] == [0, 2]
