"""The questions that agents ask people, and the items of crews that wait for a person.

A question's card is drawn once, so typing is not lost while others come and go. If somebody else
answers first, a card with typed text stays until its person dismisses it.
"""

import shlex
from functools import partial
from typing import Any

from nicegui import ui
from nicegui.elements.mixins.value_element import ValueElement

from mesh.crew.records import Header
from mesh.crew.reports import Row
from mesh.local.grants import role_of
from mesh.local.requests.partition_status import unheard
from mesh.web import gaps
from mesh.web.callers import sees_everything, sees_steps
from mesh.web.crews import crew_url, read_waiting
from mesh.web.fields import fields_of
from mesh.web.forms import choice_label, form
from mesh.web.viewer import Viewer
from mesh.web.views.crew import sentence
from mesh.web.widgets import Facts, box, button, card, code, run_url, text
from mesh.web.wording import counted, line, whole, without_colours
from protocols.tasks.messages import QUESTIONS_LIMIT

PAGE = 20
NOTHING = "No questions are waiting.\nQuestions that agents ask with “ctx.ask” appear here."
CLOSED = (
    "This question is no longer open: somebody else has answered it, or its run has stopped "
    "waiting. Your answer was not sent."
)


class QuestionsView:
    """The page of open questions, the oldest first. With a `run`, it has only that run's."""

    def __init__(self, viewer: Viewer, run: str) -> None:
        self._viewer = viewer
        self._run = run
        self._most = PAGE
        with viewer.main.classes("narrow"):
            with box("bar"):
                text("Questions", "grow", "h1")
                if run:
                    text("Back to the run", "button", "a").props["href"] = run_url(run)
            self._empty = text(classes="card empty").props("role=status")
            self._cards = QuestionCards(viewer)
            self._items = _WaitingItems(viewer)
            self._more = button("Show more", self._show_more)
        self._more.visible = False

    def _show_more(self) -> None:
        self._most = min(self._most + PAGE, QUESTIONS_LIMIT)
        self._viewer.refresh()

    async def read(self) -> None:
        """Reads the open questions, and updates their cards."""
        told = await self._viewer.ask(
            "questions", limit=QUESTIONS_LIMIT if self._run else self._most
        )
        self._viewer.count_questions(told)
        fitting = [each for each in told["questions"] if self._run in ("", each["run"])]
        shown = fitting[: self._most]
        await self._cards.show(shown, is_complete=not unheard(told))
        has_crews = not self._run and sees_everything(self._viewer.grant)
        waiting = await self._items.read(self._most) if has_crews else 0
        self._empty.text = "" if self._cards or waiting else gaps.unless_unknown(NOTHING)
        has_more = len(fitting) > len(shown) or (not self._run and told["left"] > 0)
        self._more.visible = has_more or self._most < min(waiting, QUESTIONS_LIMIT)


class _WaitingItems:
    """The crews' items that need a person. Each links to its page, where its change can be read."""

    def __init__(self, viewer: Viewer) -> None:
        self._viewer = viewer
        self._read_at: Any = None
        self._waiting: list[tuple[Header, Row]] = []
        self._shown: list[tuple[str, str, str]] = []
        self._list, self._rest = box("stack"), text(classes="muted")
        self._list.visible = False

    async def read(self, most: int) -> int:
        """Show the first items, and return how many there are."""
        if (cursor := (await self._viewer.ask("board.changes"))["cursor"]) != self._read_at:
            self._waiting, self._read_at = await self._viewer.in_thread(read_waiting), cursor
        shown = [
            (
                line(f"Crew {header.backlog}: {row.title}"),
                f"Its agent asks: {row.question}" if row.question else sentence(row.note),
                crew_url(header.crew, row.item),
            )
            for header, row in self._waiting[:most]
        ]
        if shown != self._shown:
            self._shown, self._list.visible = shown, bool(shown)
            with self._list.clear():
                for title, note, url in shown:
                    with card(title):
                        text(without_colours(note), "asked")
                        with box("bar"):
                            text("Open the item", "button", "a").props["href"] = url
        rest = len(self._waiting) - len(shown)
        self._rest.text = f"The tab “Crew” has {counted(rest, 'further item')}." * bool(rest)
        return len(self._waiting)


class QuestionCards:
    """A card for each open question, with a form or buttons for its answer."""

    def __init__(self, viewer: Viewer) -> None:
        self._viewer = viewer
        self._cards: dict[str, ui.element] = {}
        self._fields: dict[str, list[tuple[ValueElement[Any], Any]]] = {}
        """The fields of each card whose question is open, with the values that they began with."""
        self._list = box("stack")

    def __len__(self) -> int:
        return len(self._cards)

    async def show(self, questions: list[dict[str, Any]], *, is_complete: bool) -> None:
        """Show these questions. An incomplete list removes no card, as a leader may be away."""
        shown = {each["id"]: each for each in questions}
        for gone in self._fields.keys() - shown.keys() if is_complete else ():
            self._close(gone)
        for key, question in shown.items():
            if key not in self._cards:
                await self._viewer.read_offers()
                if question["about"] is None and question["about_bytes"] > 1:
                    question = (await self._viewer.ask("questions", id=key))["questions"][0]
                with self._list, card(question["question"]) as self._cards[key]:
                    self._draw(question)
                parts = self._cards[key].descendants()
                self._fields[key] = [(it, it.value) for it in parts if isinstance(it, ValueElement)]

    def _close(self, key: str) -> None:
        if all((it.value or "") == (first or "") for it, first in self._fields.pop(key)):
            self._remove(key)
            return
        with self._cards[key]:
            text(CLOSED, "notice warn").props("role=status")
            with box("bar"):
                button("Dismiss", partial(self._remove, key), "steady")

    def _remove(self, key: str) -> None:
        self._fields.pop(key, None)
        if key in self._cards:
            self._cards.pop(key).delete()
        self._viewer.refresh()

    def _draw(self, question: dict[str, Any]) -> None:
        default, send = question["default"], partial(self._answer, question["id"])
        source = question["task" if sees_steps(self._viewer.grant) else "run"]
        Facts("About the question").show(
            {
                "From": {"text": question["skill"], "href": run_url(source)},
                "Asked": {"time": question["asked"]},
                "Deadline": {"time": question["until"]} if question["until"] else "none",
                "Default answer": None if default is None else choice_label(default),
                "Required role": role_of(question) or None,
            }
        )
        if question["about"] is not None:
            code(whole(question["about"]))
        if not self._viewer.offers.answer(question):
            self._draw_refusal(role_of(question))
            return
        fields = fields_of(question["schema"] or {"type": "string"}, "Your answer")
        choices = question["options"] or [
            choice for field in fields if field.name is None for choice in field.choices
        ]
        if not choices:
            form(self._viewer, fields, "Answer", send)
            return
        with box("bar"):
            for choice in choices:
                answer = partial(self._viewer.act, partial(send, choice))
                button(choice_label(choice), answer, "choice steady")

    def _draw_refusal(self, role: str) -> None:
        refusal = "You do not have the right to answer this question."
        if not role:
            text(refusal, "muted")
        elif self._viewer.grant is not None:
            text(f"{refusal} Ask an operator for a token with the role “{line(role)}”.", "muted")
        else:
            text(f"{refusal} Create a token with its role, under your own name:", "muted")
            code(f"mesh token create NAME --skills '' --roles {shlex.quote(role)}")
            text(
                "Then open “/questions?token=TOKEN” at this address, in a private window.", "muted"
            )

    async def _answer(self, key: str, value: Any) -> str:
        told = await (await self._viewer.client()).answer(key, value)
        self._remove(key)
        return f"Answered as {line(told['by'])}"
