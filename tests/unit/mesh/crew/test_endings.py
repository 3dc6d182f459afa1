from types import SimpleNamespace

import pytest

from mesh import Agent
from mesh.crew.board import ITEMS, CrewBoard
from mesh.crew.commits import Landings
from mesh.crew.host import Host
from mesh.crew.records import Item, Names, Progress
from mesh.crew.reports import read_bill
from mesh.crew.settings import Settings
from mesh.crew.stages import Facts, Rules, decide
from mesh.crew.turns import Call, Outcome, Turn, Turns
from mesh.crew.working.prompts import answer_in
from mesh.testing import LocalMesh


@pytest.mark.parametrize(
    "line",
    ["DONE", "done", "Done.", "**DONE**", "`DONE`", "- **Done.**", "## DONE", "```\nDONE\n```"],
)
def test_case_markdown_and_a_full_stop_do_not_matter(line):
    assert answer_in(f"I have added it.\n\n{line}\n") == ("done", "", "", "I have added it.")


@pytest.mark.parametrize(
    "text",
    [
        "",
        "Done. All tests pass.",
        "Not DONE",
        "DONE?",
        "DONE\nBut it is a stub.",
        "BLOCKED by a bug",
    ],
)
def test_done_stands_alone_and_the_others_need_their_colon(text):
    assert answer_in(text).ending is None


@pytest.mark.parametrize(
    ("text", "ending", "words"),
    [
        ("A stub.\n**Blocked:** no library.", "blocked", "no library."),
        ("A stub.\n**PARTIAL: the refunds**", "partial", "the refunds"),
        ("A stub.\nBLOCKED: Which?\n- CSV\n- Parquet", "blocked", "Which?\n- CSV\n- Parquet"),
    ],
)
def test_an_unfinished_task_comes_with_the_agents_words(text, ending, words):
    assert answer_in(text) == (ending, words, "", "A stub.")


def test_a_subject_is_no_part_of_the_summary():
    answer = answer_in("**Subject:** `fix(cart): none`\n\nIt was empty.\nDONE")
    assert answer[2:] == ("fix(cart): none", "It was empty.")


def test_the_bill_has_the_error_of_a_failed_attempt_without_its_traceback():
    agent, names = Agent("ann"), Names("crew")

    @agent.skill(name=names.skill("code"), retries=0)
    async def code() -> None:
        raise ConnectionError("Please log in.")

    with LocalMesh(peers=1, agents=agent) as mesh:
        call = mesh.client.submit(names.skill("code"))
        error = call.outcome().error
        assert "Traceback" in mesh.client.why(call.id)["history"][0]["message"]
        board, item, progress = CrewBoard(mesh.client, names), Item("a", "A", ""), Progress("a")
        board.put(ITEMS, [item])
        assert decide(progress, Facts(item, [], {}), Rules()).action == "work"
        branch = SimpleNamespace(refresh=lambda: None, landings=Landings(None, "backlog"))
        failed = Outcome(call.id, kind=error.kind, error=error.message)

        Turns(Host(Settings(), None, branch, board, dict), None).advance(
            SimpleNamespace(task=call.id), Turn(progress, "work", [Call("code", {})], [failed])
        )

        assert [it.error for it in read_bill(board).agents] == ["Please log in."]
