"""The skills that can be called, and the form that starts one."""

from typing import Any

import msgspec
from nicegui import ui

from mesh.local.parsing.texts import folded
from mesh.local.wording.skills import inputs_in_words, skill_row
from mesh.web.forms import Submitter, form
from mesh.web.skills import Skill
from mesh.web.viewer import Viewer
from mesh.web.widgets import (
    Pager,
    Row,
    Table,
    box,
    chat_url,
    remember,
    run_url,
    search_field,
    start_url,
    text,
)
from mesh.web.wording import counted, line

PAGE = 50
COLUMNS = ("Skill", "Kind", "Inputs", "Hosts", "Actions")
NOTHING = "No skills are hosted.\nStart your agents with “mesh dev FILE”, and they appear here."


class SkillsView:
    """Shows the newest version of each skill, a page at a time."""

    def __init__(self, viewer: Viewer, wanted: str) -> None:
        self._viewer = viewer
        with viewer.main:
            text("Skills", tag="h1")
            with box("filters").props("role=search"):
                self._search = search_field("Name", wanted, self._changed)
            with box("card flush"):
                self._table = Table("Skills", COLUMNS, self._acted)
            self._pager = Pager("Previous", "Next", viewer.refresh)

    def _changed(self) -> None:
        remember("/skills", name=self._search.value)
        self._pager.reset()

    def _acted(self, action: str, name: str) -> None:
        ui.navigate.to(chat_url(name) if action == "Chat" else start_url(name))

    async def read(self) -> None:
        """Reads the hosted skills, and shows the current page."""
        await self._viewer.read_offers()
        wanted, first = folded(self._search.value or "").strip(), self._pager.cursor or 0
        hosted = {each.rpartition("@")[0] for each in self._viewer.offers.hosts}
        names = sorted(name for name in hosted if wanted in folded(name))
        rows = [await self._row(name) for name in names[first : first + PAGE]]
        self._table.show(rows, "No skill was found." if wanted else NOTHING)
        following = first + PAGE if first + PAGE < len(names) else None
        self._pager.show(counted(len(names), "skill") if names else "", following, len(rows))

    async def _row(self, name: str) -> Row:
        skill = await self._viewer.skill(f"{name}@")
        hosts = self._viewer.offers.hosts.get(f"{name}@{skill.version}", [])
        row = skill_row(msgspec.structs.asdict(skill), hosts)
        notes = (f"version {skill.version}", row["actor"], row["streams"] and "streams")
        acts = ["Start", "Chat"] if skill.message_input else ["Start"]
        return name, (
            {"text": name, "note": line(skill.description.partition("\n\n")[0])},
            {"text": row["kind"], "note": " · ".join(filter(None, notes))},
            {"text": line(inputs_in_words(row)), "mono": True},
            counted(len(hosts), "peer") if hosts else "waits for a worker",
            "" if against_starting(self._viewer, skill) else {"acts": acts},
        )


class StartView:
    """A form with the inputs of a skill. It follows a new version, and keeps what was typed."""

    def __init__(self, viewer: Viewer, name: str) -> None:
        self._viewer = viewer
        self._name = name
        self._schema: Any = msgspec.UNSET
        self._submitter = Submitter(name)
        with viewer.main.classes("narrow"):
            text(line(f"Start {name}"), tag="h1")
            self._description = text(classes="empty")
            self._refusal = text(classes="notice warn").props("role=status")
            with box("card") as self._form:
                self._bare = text(classes="muted")
                self._inputs = form(viewer, (), "Start", self._start)
        self._form.visible = False

    async def read(self) -> None:
        """Reads the skill's newest schema, and updates the form."""
        await self._viewer.read_offers()
        skill = await self._viewer.skill(f"{self._name}@")
        self._description.text = skill.description
        self._refusal.text = against_starting(self._viewer, skill)
        self._form.visible = not self._refusal.text
        if self._form.visible and skill.input_schema != self._schema:
            self._schema = skill.input_schema
            self._bare.text = "" if skill.fields() else "This skill takes no inputs."
            self._inputs.show(skill.fields())

    async def _start(self, inputs: Any) -> str:
        ui.navigate.to(run_url(await self._submitter.submit(await self._viewer.client(), inputs)))
        return "Started"


def against_starting(viewer: Viewer, skill: Skill) -> str:
    """Returns why a viewer cannot call a skill, or ""."""
    offers = viewer.offers
    if not offers.may_act:
        return "Your token is read-only, so it cannot call skills."
    if not offers.start(skill.skill):
        unnamed = ", or your token does not name it" if viewer.grant else ""
        return f"No peer hosts the skill “{line(skill.skill)}”{unnamed}."
    if skill.actor and not offers.new_key(skill.actor["type"], "1"):
        return f"Your token may not address any actor of the type “{skill.actor['type']}”."
    return ""
