"""Annotations as the archive and `mesh steps` show them, also if a worker has sent nonsense."""

import json
from contextlib import nullcontext
from types import SimpleNamespace

from msgspec import Raw
from msgspec.msgpack import encode

from mesh.archive.rows import row_of
from mesh.cli.tasks import steps as command
from mesh.local.requests.task_search import StepList
from mesh.local.values.step_summaries import Operation, Summary
from mesh.telemetry.operations import GONE, spelt_out
from protocols.tasks.messages import (
    NIL,
    AnnotationDetail,
    DetailsPage,
    MarkedValue,
    StepDetail,
    StepTold,
)
from protocols.tasks.skills.sensitive_schemas import ALL_MARKED

SAID = encode({"role": "user", "content": "It is swordfish.\n\x1b[2J"})


def archived(inputs=1, summary=None, messages=((0, SAID),)):
    asked = Operation("model", "m", inputs=inputs, input_tokens=1200, output_tokens=3, usd=0.02)
    summary = summary or encode(Summary(operations=(asked,)))
    annotation = AnnotationDetail(summary, ((0, inputs),), messages)
    step = StepDetail(StepTold("1", "note", "f", "done"), 1, 2, 0, "", NIL, annotation=annotation)
    page = DetailsPage("t", (step,), 0, (MarkedValue(ALL_MARKED, Raw(encode("swordfish"))),))
    run = {"skill": "s@1", "trace": "", "spent": {}, "error": None, "answered_by": {}}
    return json.loads(row_of(run | {"step_details": encode(page)})["steps"])[0]


def test_the_archive_has_masked_prompts():
    (message,) = archived()["operations"][0]["input"]
    assert message["parts"][0]["content"].startswith("It is [sensitive].")


def test_malformed_annotations_spoil_no_step():
    assert "operations" not in archived(summary=b"\xc1")
    operations = archived(inputs=2**40, messages=((0, b"\xc1"),))["operations"]
    unreadable, rest = spelt_out(operations[0]["input"], operations)
    assert (unreadable["role"], rest) == ("notice", GONE)


def test_the_terminal_shows_a_conversation_without_control_characters(monkeypatch, capsys):
    client = SimpleNamespace(steps=lambda *_: StepList([archived()], all_masked=False))
    monkeypatch.setattr(command, "connect", lambda _: nullcontext(client))
    command.steps("t", place="1")
    printed = capsys.readouterr().out
    assert "1,200 in, 3 out, $0.02" in printed
    assert "user: It is [sensitive]." in printed
    assert "\x1b" not in printed
