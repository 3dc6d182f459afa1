"""One item of a crew, which a person can accept or revise.

The buttons belong to one state of the item, and are replaced in the same update as its question,
its diff and its instructions. So a click names what the browser was showing, or else comes from a
button that is gone and does nothing.
"""

import base64
import getpass
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec import UNSET

from mesh.client import Client
from mesh.crew import orders
from mesh.crew.board import ORDERS, CrewBoard
from mesh.crew.errors import CrewError
from mesh.crew.records import BASE, Names, Order
from mesh.crew.reports import headed_instructions
from mesh.telemetry.event_text import Names as PeerNames
from mesh.web.certificates import Certificate, Certificates
from mesh.web.crews import Inspection, crew_url, inspect, show_command, stage_of
from mesh.web.fields import fields_of
from mesh.web.forms import dialog, form
from mesh.web.viewer import Viewer
from mesh.web.views.crew import TESTS, TONES, has_run_going, sentence, stage_name
from mesh.web.views.decisions import draw_certificate
from mesh.web.views.long_texts import Diff, Tail
from mesh.web.widgets import Facts, Table, badge, box, button, card, run_url, text
from mesh.web.wording import amounts, counted, duration, line, without_colours

GOES_ON = "It goes on in a “mesh crew run” that is going, or in the next one."
REPLACED = "The change has been replaced since you opened this page. Read it again."
READ_AGAIN = "Close this dialog, and read the item again."
TEXT_IS_KEPT = "Your text is kept for the next “Revise…”."
UNTESTED = "This change has not been tested yet."
NO_RIGHT = "You do not have the right to accept or revise this item."


class CrewItemView:
    """The page of one item, given its crew's name and its id."""

    def __init__(self, viewer: Viewer, certificates: Certificates, crew: str, item: str) -> None:
        self._certificates = certificates
        self._is_going = False
        self._viewer, self._crew, self._item = viewer, crew, item
        self._shown: Inspection | None = None
        self._offered: Any = None
        self._read_tree: str | None = None
        """The change that this person has been reading, until they give an order about it."""
        self._refused_text = ""
        with viewer.main:
            with box("bar"):
                with box("grow heading"):
                    self._back = text("Crew", tag="a")
                    self._back.props["href"] = crew_url(crew)
                    self._title = text(line(item), tag="h1")
                self._buttons = box("bar")
            self._empty = text("Loading…", "card empty").props("role=status")
            with box("stack") as self._body:
                self._note = text().props("role=status")
                self._warnings = text(classes="notice warn")
                with box("card"):
                    self._facts = Facts("About the item")
                with box("dossier"):
                    with box("stack"):
                        self._draw_evidence()
                    with box("stack"):
                        self._draw_story()
        self._body.visible = False

    def _draw_evidence(self) -> None:
        with card("Change"):
            self._replaced = text(classes="notice warn").props("role=alert")
            self._refusal = text(classes="notice plain")
            self._earlier = text(classes="notice plain")
            self._summary = text(classes="prose")
            self._about_change = text(classes="muted")
            self._diff = Diff("Diff")
        with card("Tests") as self._tests_card:
            self._untested = text(classes="notice warn")
            self._tests = Tail("Output of the tests")
        with card("Transcript") as self._transcript_card:
            self._transcript = Tail("Transcript")

    def _draw_story(self) -> None:
        with card("Task"):
            self._text = text(classes="prose")
            self._instructions = box("stack tight")
        with card("Reviews") as self._reviews_card:
            self._reviews = box("stack tight")
        with card("Certificate") as self._certificate_card:
            self._certificate = box("stack tight")
        with card("History") as self._history_card:
            self._history = Table("Events", ("Time", "Event")).classes("history")

    async def read(self) -> float:
        """Reads the item, and updates the page and its buttons if it has changed."""
        read = partial(inspect, crew=self._crew, id=self._item, known=self._shown)
        try:
            found = await self._viewer.in_thread(read)
        except CrewError as error:
            self._empty.text, self._body.visible = sentence(str(error)), False
            self._buttons.clear()
            self._shown = self._offered = None
            return 1.0
        is_going = await has_run_going(self._viewer, found.header)
        if found is not self._shown or is_going != self._is_going:
            self._is_going = is_going
            self._show(found, self._shown)
            self._offer(found)
            self._shown = found
        return 1.0

    def _show(self, found: Inspection, before: Inspection | None) -> None:
        row, details, everything = found.row, found.details, show_command(found.header, self._item)
        self._empty.text, self._body.visible = "", True
        self._back.text, self._title.text = line(f"Crew {found.header.backlog}"), row.title
        stage = stage_of(row, is_going=self._is_going)
        tone, note = TONES.get(stage, "plain"), without_colours(row.placed_note)
        self._note.text = (
            f"{sentence(line(row.answer))}. {GOES_ON}" if row.answer else sentence(note)
        )
        self._note.classes(replace=f"notice {tone}")
        self._warnings.text = "\n".join(map(sentence, row.warnings))
        has_begun, task = row.round > 0, details.task
        self._facts.show({
            "Stage": {"text": stage_name(stage), "tone": tone},
            "Tests": TESTS.get(row.tested or ""),
            "Id": {"text": row.item, "mono": True},
            "Agent": line(row.agent or ""),
            "Round": str(row.round) * has_begun,
            "Time": duration(row.seconds) * has_begun,
            "Spent": amounts({"usd": row.usd, "tokens": row.tokens}),
            "Commit": {"text": row.commit[:10], "mono": True} if row.commit else None,
            "Comes after": line(", ".join(details.after)),
            "Latest attempt": {"text": "Open its run", "href": run_url(task)} if task else None,
        })  # fmt: skip
        self._summary.text, self._about_change.text = details.summary, _about(found)
        self._diff.show(found.diff, f"{everything} prints all of it.")
        if row.stage != "needs-person" or row.answer:
            self._replaced.text = ""
        elif self._read_tree not in (None, details.tree):
            self._replaced.text = REPLACED
        if row.stage == "needs-person" and not row.answer:
            self._read_tree = details.tree
        self._earlier.text = _earlier(found)
        is_refused = stage == "needs-person" and not details.can_accept
        self._refusal.text = f"{sentence(details.against_accepting)}." * is_refused
        self._tests.show(details.tests.rstrip().split("\n"), f"{everything} prints all.")
        self._transcript.show(details.transcript, f"{everything} prints all.")
        self._text.text = details.text or "The item has only its title."
        if before is None or _said(found) != _said(before):
            self._show_what_was_said(found)
        self._history.show(
            (str(number), ({"time": it.time}, sentence(it.text)))
            for number, it in enumerate(details.history)
        )
        self._untested.text = UNTESTED * (row.tested == "not run")
        self._tests_card.visible = bool(details.tests or self._untested.text)
        if before is None or details.certificate != before.details.certificate:
            self._show_certificate(details.certificate)
        self._transcript_card.visible = bool(details.transcript)
        self._reviews_card.visible = bool(details.reviews)
        self._history_card.visible = bool(details.history)

    def _show_certificate(self, encoded: str | None) -> None:
        self._certificate_card.visible = encoded is not None
        if encoded is None:
            return
        found = Certificate("vote", 0, base64.b64decode(encoded))
        names = PeerNames({entry.id: entry.name for entry in self._viewer.folder.peers()})
        it = self._certificates.verified(found, names)
        with self._certificate.clear():
            if it["valid"]:
                Facts("The vote").show({"Status": badge(it["status"]), "Margin": str(it["margin"])})
                draw_certificate(self._viewer, found, it)
            else:
                text(f"The certificate of its vote is invalid: {it['reason']}", "notice bad")

    def _show_what_was_said(self, found: Inspection) -> None:
        with self._instructions.clear():
            for heading, note in headed_instructions(found.row, found.details):
                text(heading, tag="h3")
                text(note, "prose")
        self._instructions.visible = bool(found.details.instructions)
        with self._reviews.clear():
            for review in found.details.reviews:
                verdict, tone = ("approved", "good") if review.approved else ("rejected", "bad")
                with box("bar"):
                    text(line(review.reviewer), tag="b")
                    text(verdict, f"badge {tone}", "span")
                text(review.text, "prose")

    # What a person decides.

    def _offer(self, found: Inspection) -> None:
        row, details = found.row, found.details
        is_waiting = row.stage == "needs-person" and not row.answer
        may_accept = is_waiting and details.can_accept
        is_merged = row.item == BASE and row.stage == "landed"
        may_revise = row.stage != "cancelled" and not is_merged
        doubt = details.against_accepting
        offered = (is_waiting, may_accept, may_revise, doubt, row.tested, found.records.seen)
        if offered == self._offered:
            return
        self._offered = offered
        with self._buttons.clear():
            if not self._viewer.offers.order(Names(found.header.crew).key(ORDERS, row.item)):
                text(NO_RIGHT * is_waiting, "muted")
                return
            if may_revise:
                revise = partial(self._ask_to_revise, found)
                button("Revise…", revise, "primary " * bool(is_waiting and doubt) + "steady")
            if may_accept:
                accept = partial(self._ask_to_accept, found)
                button("Accept…", accept, "primary " * (not doubt) + "steady")

    def _ask_to_revise(self, found: Inspection) -> None:
        seen = found.records.seen

        async def send(note: str) -> str:
            self._refused_text = note
            revise = partial(orders.revise, seen=seen, note=note)
            await self._give(found, revise, f"{READ_AGAIN} {TEXT_IS_KEPT}")
            self._refused_text = ""
            return "Revised"

        effect = "An agent continues with your instructions, and the item gets its rounds again."
        with dialog("Revise this item", effect) as opened:
            text(seen.question and f"Its agent asks: {seen.question}", "notice plain asked")
            label, kept = "What the agent should do", self._refused_text or UNSET
            form(self._viewer, fields_of({"type": "string"}, label, kept), "Revise", send, opened)

    def _ask_to_accept(self, found: Inspection) -> None:
        tree, omitted = found.details.tree, found.diff.omitted

        async def send(_: Any) -> str:
            await self._give(found, partial(orders.accept, seen=found.records.seen), READ_AGAIN)
            return "Accepted"

        if tree:
            effect = (
                "It lands without a review, even if it is unfinished, protected or from a lent "
                "machine. Its tests run on the crew's host, and still have to pass."
            )
        elif found.row.item == BASE:
            effect = "Git's own merge lands, if it has no conflict and the tests pass."
        else:
            effect = "This records that its earlier commits leave nothing to do. No commit is made."
        with dialog("Accept this change?" if tree else "Accept this item?", effect) as opened:
            text(_about(found))
            doubt = found.details.against_accepting
            text(doubt and f"Accepting may not help: {doubt}.", "notice warn")
            text(UNTESTED * (found.row.tested == "not run"), "notice warn")
            if omitted:
                everything = show_command(found.header, self._item)
                text(
                    f"You have not been shown the whole change. {omitted} {everything} prints all "
                    "of it.",
                    "notice warn",
                )
            verb = "Accept, including what is not shown" if omitted else "Accept"
            form(self._viewer, (), verb, send, opened, is_risky=bool(doubt))

    async def _give(self, found: Inspection, make: Callable[..., Order], advice: str) -> None:
        """Store the order that `make` returns. A refusal of an outdated one ends with `advice`."""
        by = self._viewer.grant.person if self._viewer.grant else getpass.getuser()

        def give(client: Client) -> None:
            board = CrewBoard(client, Names(found.header.crew))
            board.order(self._item, make(orders.read(board, self._item), by=by, now=time.time()))

        try:
            await self._viewer.in_thread(give)
        except orders.Outdated as error:
            raise CrewError(f"{sentence(str(error))}. {advice}") from None
        self._read_tree, self._replaced.text = None, ""


def _said(found: Inspection) -> tuple[object, ...]:
    return headed_instructions(found.row, found.details), found.details.reviews


def _earlier(found: Inspection) -> str:
    if not (commits := ", ".join(it[:10] for it in found.details.earlier_commits)):
        return ""
    return f"This item had landed before, as {commits}. That work is not shown here."


def _about(found: Inspection) -> str:
    if not (tree := found.details.tree):
        return "There is no change."
    files = f"changes {counted(found.diff.files, 'file')}" if found.diff.files else "has no diff"
    return f"The tree {tree[:10]} {files}."
