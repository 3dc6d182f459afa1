"""`mesh demo --ask` on real peers with a scripted model, and its agents from an MCP client."""

import asyncio
import json
import sys

import pytest
import researchers
from test_researchers import FURTHER, MOON, QUESTION, SPRING, script, write_documents
from typer.testing import CliRunner

from mesh.cli.app import app
from mesh.demo.research import AGENT_OF, QUESTION_LIMIT
from tests.support.frameworks.scripted_model import Reply, ScriptedModel
from tests.support.processes.rig import PATIENCE_S, finish, local_mesh, start_cli

pytestmark = pytest.mark.processes

WHOLE_RUN_S = 6 * PATIENCE_S
"""A run starts peers and workers, and then waits for several steps, one after the other."""


@pytest.fixture
def model():
    with ScriptedModel(lambda body: script(body["messages"][-1]["content"])) as server:
        yield server


def start_demo(folder, model, *words, **how):
    write_documents(folder / "documents")
    named = ("--model", "m", "--url", model.url)
    return start_cli("demo", "--ask", QUESTION, "documents", *named, *words, cwd=folder, **how)


def asked_for(words, model):
    return sum(words in json.dumps(body) for body in model.requests)


def test_the_report_comes_though_a_peer_is_killed_and_no_draft_is_paid_twice(tmp_path, model):
    held = model.hold(lambda body: "does not say" in json.dumps(body))
    demo = start_demo(tmp_path, model, "--yes", "--json")
    assert any("with SIGKILL" in line for line in demo.stderr)
    held.release()
    ran = finish(demo, WHOLE_RUN_S)
    assert ran.status == 0, ran
    outcome = ran.row
    assert len(outcome["peers_killed"]) == 1
    assert (asked_for("two short questions", model), asked_for("three sentences", model)) == (1, 2)
    assert [(each["question"], each["answer"]) for each in outcome["asked"]] == [(FURTHER, "yes")]
    assert outcome["sources"] == ["moon.md:3", "spring.py:2"]
    assert list(outcome["spent_by"]) == list(AGENT_OF.values())
    tokens = sum(spent["tokens"] for spent in outcome["spent_by"].values())
    assert tokens == outcome["spent"]["tokens"] >= model.tokens
    assert (tmp_path / outcome["report"]).read_text() == outcome["text"]


@pytest.mark.slow
@pytest.mark.parametrize(("typed", "is_kept"), [("perhaps\nn\n", False), ("", True)])
def test_a_person_decides_and_without_one_the_section_stays(tmp_path, model, typed, is_kept):
    demo = start_demo(tmp_path, model, "--no-chaos", pipe_in=True)
    out, err = demo.communicate(typed, timeout=WHOLE_RUN_S)
    assert demo.returncode == 0, err
    assert "Keep this section? [y/n]" in err
    assert (SPRING in out) == is_kept
    assert f" {model.tokens:,} |" in out


@pytest.mark.slow
def test_a_model_that_refuses_ends_the_demo_with_its_reason(tmp_path):
    with ScriptedModel([Reply("there is no m", status=404)]) as model:
        demo = start_demo(tmp_path, model)
        _, err = demo.communicate(timeout=WHOLE_RUN_S)
    assert demo.returncode == 1
    assert f"there is no report: model m: {model.url} answered 404: there is no m" in err


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["--ask", " "], "takes a question"),
        (["--ask", "?" * (QUESTION_LIMIT + 1)], "takes a question"),
        (["--ask", "Why", "tides?"], "put the question in quotes"),
        (["--ask", "Why?", "--liar"], "apply only to the audit"),
        (["--ask", "Why?", "--url", "nowhere"], "needs --model"),
        (["--ask", "Why?", "--model", "gone.gguf"], "no file or folder gone.gguf"),
        (["--ask", "Why?", "--out", __file__], "cannot write"),
        (["--yes"], "add --ask"),
    ],
)
def test_wrong_words_are_refused_before_any_peer_starts(tmp_path, monkeypatch, words, said):
    monkeypatch.chdir(tmp_path)
    restored = dict.fromkeys(("RESEARCH_MODEL", "RESEARCH_URL", "MESH_MODEL_IDLE"), "")
    result = CliRunner().invoke(app, ["demo", *words], env=restored)
    assert result.exit_code == 2
    assert said in result.output


def test_an_mcp_client_has_the_same_agents_write_a_report(tmp_path, monkeypatch, model):
    from mcp import Client, StdioServerParameters

    monkeypatch.setenv("RESEARCH_URL", model.url)
    inputs = {"question": QUESTION, "folder": write_documents(tmp_path / "documents")}

    async def use(folder, person):
        words = ["-m", "mesh.cli", "mcp", "--skill", "research", "--skill", "search"]
        server = StdioServerParameters(command=sys.executable, args=[*words, "--dir", str(folder)])
        async with asyncio.timeout(WHOLE_RUN_S), Client(server) as client:

            async def call(tool, **arguments):
                result = await client.call_tool(tool, arguments)
                assert not result.is_error, result
                return result.structured_content

            assert MOON in json.dumps(await call("search", **inputs))
            status, asked = await call("start_research", **inputs), []
            while not status.get("result"):
                for question in status.get("questions", ()):
                    asked.append(question["about"]["question"])
                    await asyncio.to_thread(person.answer, question["id"], "no")
                status = await call("status", run=status["run"], wait=10)
            return asked, status

    with local_mesh(tmp_path, 1, [researchers.__file__]) as mesh, mesh.client() as person:
        asked, status = asyncio.run(use(mesh.path, person))
    assert asked == [FURTHER]
    assert status["result"]["sources"] == ["moon.md:3"]
    assert status["spent"] == {"tokens": model.tokens}
