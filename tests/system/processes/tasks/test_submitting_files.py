"""Many tasks are submitted at once to real peers, from a file and from a coroutine."""

import asyncio
import json
from pathlib import Path

from mesh import AsyncClient
from mesh.client.core import FOLLOWED_LIMIT
from tests.support.processes.rig import LocalMesh, finish


def json_lines(*seconds: object) -> str:
    return "".join(json.dumps({"seconds": each}) + "\n" for each in seconds)


def test_the_rows_of_a_table_become_tagged_tasks(probes: LocalMesh, tmp_path: Path) -> None:
    file = tmp_path / "texts.csv"
    file.write_text("text\n" + "".join(f"row {n}\n" for n in range(300)))
    rows = probes.cli("submit", "echo", "--from", str(file), "--tag", "file=table").rows
    assert [row["index"] for row in rows] == list(range(300))
    last = probes.cli("task", rows[-1]["task"], "--wait").row
    assert (last["key"], last["tags"]) == (rows[-1]["key"], {"file": "table"})
    assert "row 299" in json.dumps(last["result"])


def test_a_file_with_an_invalid_input_submits_nothing(probes: LocalMesh, tmp_path: Path) -> None:
    file = tmp_path / "texts.jsonl"
    file.write_text(json_lines(0, "long"))
    ran = probes.cli("submit", "sleep", "--from", str(file), "--tag", "file=bad", expect=2)
    assert "line 2" in ran.err
    assert probes.cli("tasks", "--tag", "file=bad").rows == []
    assert "not both" in probes.cli("submit", "echo", "text=a", "--from", str(file), expect=2).err


def test_a_refusal_of_the_first_input_says_that_nothing_was_submitted(
    probes: LocalMesh, tmp_path: Path
) -> None:
    file = tmp_path / "one.jsonl"
    file.write_text(json_lines(0))
    said = probes.cli("submit", "slep", "--from", str(file), expect=1).err
    assert "line 1: UnknownSkill" in said
    assert said.endswith("nothing was submitted\n")


def test_a_pipe_that_was_refused_halfway_is_continued_with_its_key(
    probes: LocalMesh, tmp_path: Path
) -> None:
    words = ("submit", "sleep", "--tag", "file=pipe", "--from")
    process = probes.start_cli(*words, "-", pipe_in=True)
    assert process.stdin is not None
    process.stdin.write("\n" + json_lines(0, 0, "long", 0))
    first = finish(process)
    key = first.row["key"].removesuffix("/1")
    assert (first.status, len(first.rows)) == (1, 2)
    assert "line 4: InvalidInput" in first.err
    assert f"correct that line, and run this again with `--key {key}`" in first.err
    file = tmp_path / "mended.jsonl"
    file.write_text(json_lines(0, 0, 0, 0))
    assert probes.cli(*words, str(file), "--key", key).rows[:2] == first.rows
    assert len(probes.cli("tasks", "--tag", "file=pipe").rows) == 4


def test_detached_handles_can_be_gathered(probes: LocalMesh) -> None:
    texts = [str(n) for n in range(FOLLOWED_LIMIT + 300)]

    async def main() -> None:
        async with AsyncClient(dir=probes.path) as client:
            later = client.options(delay=2)
            singly = await asyncio.gather(*(later.submit("echo", text=text) for text in texts))
            batched = await client.submit_many("echo", ({"text": text} for text in texts))
            results = await asyncio.gather(*(each.result() for each in singly + batched))
        assert [result["text"] for result in results] == texts + texts

    asyncio.run(main())
