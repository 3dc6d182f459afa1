"""A crew's items, in a column for each stage or group of stages."""

from collections.abc import Sequence
from functools import partial
from typing import Any

from mesh.crew import reports
from mesh.crew.errors import CrewError
from mesh.crew.records import Header, Names
from mesh.definitions.quantities import usd_text
from mesh.local.parsing.texts import folded
from mesh.web.crews import Overview, crew_url, read_overview, show_command, stage_of
from mesh.web.viewer import Viewer
from mesh.web.widgets import Facts, Row, Rows, Table, asset, box, remember, search_field, text
from mesh.web.wording import amounts, counted, duration, line, without_colours

QUESTION_CHARACTERS = 600
SHOWN = 40
"""How many items of a column, and how many agents, are shown."""
NEEDS_PERSON = "Needs a person"
COLUMNS = {
    "Waiting": ("interrupted", "answered", "ready", "blocked"),
    "Working": ("working",),
    "Checking": ("landing", "reviewing", "testing"),
    NEEDS_PERSON: ("needs-person",),
    "Done": ("landed", "cancelled"),
}
TONES = dict.fromkeys(reports.ACTIVE, "busy") | {"needs-person": "warn", "landed": "good"}
TESTS = {
    "passed": {"text": "tests passed", "tone": "good"},
    "failed": {"text": "tests failed", "tone": "bad"},
    "not run": {"text": "not tested", "tone": "warn"},
}


async def has_run_going(viewer: Viewer, header: Header) -> bool:
    """Return whether some host runs a crew now."""
    await viewer.read_offers()
    workflow = f"{Names(header.crew).skill('item')}@"
    return any(peers for skill, peers in viewer.offers.hosts.items() if skill.startswith(workflow))


def stage_name(stage: str) -> str:
    """Return the label of a stage's badge."""
    return "needs you" if stage == "needs-person" else stage


_OPENINGS = ("it ", "its ", "no ", "nothing ", "the ", "accepted ", "revised ", "place ")


def sentence(note: str) -> str:
    """Return one of a crew's notes with a capital letter, unless it may begin with a name."""
    return note[0].upper() + note[1:] if note.startswith(_OPENINGS) else note


class CrewView:
    """The page of the crew with this name, or of the latest crew if the name is empty."""

    def __init__(self, viewer: Viewer, name: str, find: str) -> None:
        self._viewer, self._name = viewer, name
        self._overview: Overview | None = None
        self._read_at: Any = None
        self._is_going = False
        self._others: list[tuple[str, str]] = []
        with viewer.main:
            with box("bar"):
                with box("grow heading"):
                    self._title = text("Crew", tag="h1")
                    self._about = text(classes="muted")
                self._find = search_field("Find an item", find, self._find_changed)
            self._switch = box("bar folders", "nav").props("aria-label=Crews")
            self._empty = text("Loading…", "card empty").props("role=status")
            with box("stack") as self._body:
                self._stopped = text(classes="notice plain").props("role=status")
                with box("card"):
                    self._figures = Facts("The crew in figures").classes("figures")
                with box("stages"):
                    self._columns = {title: _Column(title) for title in COLUMNS}
                with box("card flush"):
                    self._agents = Table("Agents", ("Agent", "Landed", "Attempts", "Cost"))
        self._body.visible = self._find.visible = False

    def _find_changed(self) -> None:
        remember("/crew", name=self._name, find=self._find.value)
        if self._overview is not None:
            self._show_columns(self._overview)

    async def read(self) -> float:
        """Reads the crew's items if they may have changed, and shows them."""
        cursor, known = (await self._viewer.ask("board.changes"))["cursor"], self._overview
        is_active = known is not None and any(row.stage in reports.ACTIVE for row in known.rows)
        shown = known, self._is_going
        if known is None or is_active or cursor != self._read_at:
            try:
                known = await self._viewer.in_thread(partial(read_overview, crew=self._name))
            except CrewError as error:
                self._empty.text, self._body.visible = str(error), False
                return 1.0
        self._is_going = await has_run_going(self._viewer, known.header)
        self._overview, self._read_at, self._name = known, cursor, known.header.crew
        if known is not shown[0] or self._is_going != shown[1]:
            self._show(known)
        is_stopped = not (self._is_going or all(row.is_settled for row in known.rows))
        self._stopped.text = "No run is going. “mesh crew run” continues this backlog." * is_stopped
        return 1.0

    def _show(self, overview: Overview) -> None:
        header, rows, bill = overview.header, overview.rows, overview.bill
        self._empty.text, self._body.visible, self._find.visible = "", True, True
        self._title.text = line(f"Crew {header.backlog}")
        self._about.text = line(f"Lands on {header.branch} in {header.repository}")
        total = sum(row.stage != "cancelled" for row in rows)
        landed, budget = sum(row.stage == "landed" for row in rows), bill.budget.get("usd")
        share = {"bar": bill.usd / budget} if budget else {}
        of_budget = f" of {usd_text(budget)}" if budget else ""
        stages = [stage_of(row, is_going=self._is_going) for row in rows]
        self._figures.show({
            "Landed": {"text": f"{landed:,} of {total:,}", "bar": landed / (total or 1)},
            "Under way": f"{sum(stage in reports.ACTIVE for stage in stages):,}",
            "Need a person": f"{stages.count('needs-person'):,}",
            "Tokens": f"{bill.tokens:,}" if bill.tokens else None,
            f"Spent{of_budget}": {"text": usd_text(bill.usd), **share},
        })  # fmt: skip
        self._show_columns(overview)
        agents = [_agent(each) for each in bill.agents[:SHOWN]]
        if (more := len(bill.agents) - SHOWN) > 0:
            agents.append(("", (f"and {more:,} more: {show_command(header)}", "", "", "")))
        self._agents.show(agents, "No agent has finished an attempt yet.")
        others = [(it.crew, f"{it.backlog} on {it.branch}") for it in overview.crews]
        if (others := sorted(it for it in others if it[0] != header.crew)) != self._others:
            self._others = others
            with self._switch.clear():
                for crew, label in others:
                    text(line(label), "button small", "a").props["href"] = crew_url(crew)

    def _show_columns(self, overview: Overview) -> None:
        wanted = folded(self._find.value or "").strip()
        rows = [
            (stage_of(row, is_going=self._is_going), row)
            for row in overview.rows
            if wanted in folded(f"{row.title}\n{row.item}\n{row.agent or ''}")
        ]
        # What a person has yet to see to comes first.
        rows.sort(key=lambda it: it[1].is_settled)
        for title, stages in COLUMNS.items():
            own = [each for stage in stages for each in rows if each[0] == stage]
            own.sort(key=lambda it: (it[1].place is None, it[1].place))
            self._columns[title].show(overview, own)


class _Column:
    def __init__(self, title: str) -> None:
        with box("stage urgent" if title == NEEDS_PERSON else "stage", "section"):
            with text(title, tag="h2"):
                self._count = text(classes="muted", tag="span")
            self._cards = Rows(title).props("grid hide-header")
            self._cards.add_slot("item", asset("crew_item.html"))
            self._more = text(classes="muted")

    def show(self, overview: Overview, rows: Sequence[tuple[str, reports.Row]]) -> None:
        self._count.text = f"{len(rows):,}"
        self._cards.set("rows", (_card(overview, *each) for each in rows[:SHOWN]))
        more = len(rows) - SHOWN
        self._more.text = (
            f"and {more:,} more. Find them above, or list them with "
            f"{show_command(overview.header)}."
        ) * (more > 0)


def _card(overview: Overview, stage: str, row: reports.Row) -> dict[str, Any]:
    facts = [
        line(row.agent or ""),
        f"round {row.round}" * (row.round > 1),
        duration(row.seconds) * (row.seconds >= 1),
        amounts({"usd": row.usd}),
    ]
    answer, question = sentence(line(row.answer)), row.question * (stage == "needs-person")
    note = "its agent asks:" if question and row.note.endswith(question) else row.placed_note
    landed = f"Commit `{row.commit[:10]}`" if row.commit and row.stage == "landed" else ""
    return {
        "key": row.item,
        "title": line(row.title),
        "href": crew_url(overview.header.crew, row.item),
        "stage": stage_name(stage),
        "tone": TONES.get(stage, "plain"),
        "question": question[:QUESTION_CHARACTERS] + "…" * (len(question) > QUESTION_CHARACTERS),
        "tests": TESTS.get(row.tested or "") if stage == "needs-person" else None,
        "facts": " · ".join(filter(None, facts)),
        "note": (answer or sentence(line(without_colours(note))) or landed).split("`"),
        "warnings": counted(len(row.warnings), "warning") * bool(row.warnings),
    }


def _agent(bill: reports.AgentBill) -> Row:
    cost = usd_text(bill.usd) if bill.usd else "none reported"
    return bill.agent, (line(bill.agent), f"{bill.landed:,}", f"{bill.attempts:,}", cost)
