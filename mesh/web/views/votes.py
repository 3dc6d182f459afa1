"""The opinions that a task has gathered: its votes, and which agent said what to `consult_all`."""

from typing import Any

from mesh.client.async_trace_facts import read_answers, read_votes
from mesh.local.requests.trace_facts import places_of_votes
from mesh.local.wording.panels import panel_calls, scores_in_words
from mesh.local.wording.traces import tally_of
from mesh.web.callers import sees_everything
from mesh.web.viewer import Viewer
from mesh.web.widgets import Cell, Pager, Row, Table, badge, box, decision_url, run_url, text
from mesh.web.wording import counted, line, literal

PAGE = 10


def vote_cells(vote: dict[str, Any], *, is_linked: bool) -> tuple[Cell, Cell, Cell]:
    """Returns the skill, the outcome and the status of a vote from `read_votes`."""
    if "ballot" not in vote:
        return "vote", line(tally_of(vote)), badge(vote["status"])
    name = {"text": vote["skill"]}
    if is_linked:
        name["href"] = decision_url(vote["ballot"], vote["task"], vote["place"])
    choice = "none" if vote["status"] != "certified" else line(literal(vote["choice"]))
    return name, {"text": choice, "note": tally_of(vote)}, badge(vote["status"])


class VotesTable:
    """Lists the votes that a task has held. It is hidden if there are none."""

    def __init__(self, viewer: Viewer) -> None:
        self._viewer = viewer
        self._shown: tuple[Any, ...] = ("",)
        with box("stack tight") as self._all:
            text("Votes", tag="h3")
            self._table = Table("Votes", ("Decision", "Outcome", "Status"))
            self._pager = Pager("Earlier", "Later", viewer.refresh)
        self._all.visible = False

    async def show(self, task: dict[str, Any]) -> None:
        """Reads and shows the votes of a task, as the request ``why`` describes it."""
        if task["task"] != self._shown[0] and self._pager.cursor is not None:
            self._pager.reset()
        places, first = places_of_votes(task), self._pager.cursor or 0
        shown = (task["task"], task["attempts"], task["redriven"], places, first)
        if shown != self._shown:
            votes = await read_votes(self._viewer.ask_with, task, places[first : first + PAGE])
            self._table.show(map(self._row, votes))
            following = first + PAGE if len(places) > first + PAGE else None
            self._pager.show(counted(len(places), "vote") * (len(places) > PAGE), following)
            self._all.visible, self._shown = bool(votes) or len(places) > PAGE, shown

    def _row(self, vote: dict[str, Any]) -> Row:
        return vote["place"], vote_cells(vote, is_linked=sees_everything(self._viewer.grant))


class AnswersTable:
    """Lists the answers of the agents that a task has consulted. It is hidden if there are none."""

    def __init__(self, viewer: Viewer) -> None:
        self._viewer = viewer
        self._shown: tuple[Any, ...] = ()
        with box("stack tight") as self._all:
            text("Answers", tag="h3")
            self._table = Table("Answers", ("Agent", "Answer", "Status"))
        self._all.visible = False

    async def show(self, task: dict[str, Any]) -> None:
        """Reads and shows the agents' answers to a task, as the request ``why`` describes it."""
        calls = [(it["task"], it["state"]) for it in panel_calls(task)]
        shown = (task["task"], task["state"], task["steps"], calls)
        if shown != self._shown:
            answers = await read_answers(self._viewer.ask_with, task)
            self._table.show(map(_answer_row, answers))
            self._all.visible, self._shown = bool(answers), shown


def _answer_row(answer: dict[str, Any]) -> Row:
    name = {"text": answer["agent"], "note": answer["skill"], "href": run_url(answer["task"])}
    said = literal(answer["answer"]) if answer["state"] == "done" else answer["error"] or ""
    told = {"text": line(said), "note": scores_in_words(answer)}
    return answer["place"], (name, told, badge(answer["state"]))
