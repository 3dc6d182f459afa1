"""Streaming steps and resumed streams on real peers and real event loops."""

from itertools import islice

import pytest

from mesh import Restart, Rewind, TaskFailed
from mesh.testing import replay
from tests.support.agents.workflows import streamers, trio_streamers
from tests.support.frameworks.scripted_model import ScriptedModel
from tests.support.processes.rig import PATIENCE_S, local_mesh

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    files = [streamers.__file__, trio_streamers.__file__]
    with local_mesh(tmp_path_factory.mktemp("streams"), 3, files) as running:
        yield running


@pytest.fixture
def client(mesh):
    with mesh.client(*mesh.names()) as connected:
        yield connected


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_a_step_is_retried_and_left_early(client, loop):
    assert client.submit(f"stumble_on_{loop}").result(PATIENCE_S) == ["a2 ", "end ", "b2 "]


def test_a_timeout_never_leaves_the_handler_with_unrecorded_parts(client, tmp_path):
    gate = str(tmp_path / "never")
    assert client.submit("hurry", gate=gate, is_late=False).result(PATIENCE_S) == []
    with pytest.raises(TaskFailed, match="put the timeout around the whole loop"):
        client.submit("hurry", gate=gate, is_late=True).result(PATIENCE_S)


def test_an_answer_that_was_recorded_whole_is_replayed_as_one_part(client):
    with ScriptedModel(["one two"]) as model:
        assert client.submit("upgraded", url=model.url).result(PATIENCE_S) == ["one two"]
    assert len(model.requests) == 1


def test_after_a_kill_only_the_interrupted_step_starts_again(mesh, client, tmp_path):
    gate = tmp_path / "gate"
    with ScriptedModel(["one two"]) as model:
        handle = client.submit("answer", url=model.url, gate=str(gate))
        events, parts = handle.stream(timeout=4 * PATIENCE_S), handle.parts(4 * PATIENCE_S)
        *finished, lost = islice(events, 3)
        words = [each.value for each in finished]
        assert ("".join(words), lost.value) == ("one two", "try1 ")
        assert list(islice(parts, 3)) == [*words, "try1 "]
        mesh.cli("stream", handle.id, "--wait", "0.1", expect=4)
        mesh.kill(client.task(handle.id)["peer"])
        assert next(events) == Rewind(2, finished[-1].position)
        again = next(events).value
        gate.touch()
        assert [each.value for each in events] == ["end "]
        assert list(parts) == [Restart(), *words, again, "end "]
    assert len(model.requests) == 1

    def printed(start):
        *lines, last = mesh.cli("stream", handle.id, "--from", start).rows
        assert last["state"] == "done"
        return [line.get("part", line.get("rewind")) for line in lines]

    assert printed("2") == printed(finished[-1].position) == [again, "end "]
    assert printed(lost.position) == [0, *words, again, "end "]
    mesh.cli("stream", handle.id, "--from", "there", expect=2)
    replay(client.export(handle.id), streamers.answer)
    mesh.up()
