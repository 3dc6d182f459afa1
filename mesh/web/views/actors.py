"""The actors of the whole mesh, and one actor with its transcript, memory and turns."""

import time
from functools import partial
from typing import Any

from mesh.definitions.quantities import exact_duration, size_text
from mesh.local.errors import Refused
from mesh.web.forms import Outdated, confirm
from mesh.web.viewer import Viewer
from mesh.web.views.runs import COLUMNS as RUN_COLUMNS
from mesh.web.views.runs import KEY_LIMIT, run_row
from mesh.web.views.transcript import TranscriptCard
from mesh.web.widgets import (
    Cell,
    Facts,
    Pager,
    Row,
    Table,
    actor_url,
    badge,
    box,
    button,
    card,
    chat_url,
    remember,
    run_url,
    search_field,
    text,
)
from mesh.web.wording import as_json, counted, line

PAGE, TURNS_PAGE = 50, 20
COLUMNS = ("Key", "Type", "State", "Queued", "Memory", "Last used", "Expires")
NOTHING = "No actors yet.\nAn actor appears here while it has memory or an unfinished turn."
DELETING = (
    "This deletes its memory from all replicas, and cannot be undone. "
    "Its past turns are kept, with what they read and wrote."
)


class ActorsView:
    """Shows one page of actors at a time."""

    def __init__(self, viewer: Viewer, kind: str, key: str) -> None:
        self._viewer = viewer
        with viewer.main:
            text("Actors", tag="h1")
            with box("filters").props("role=search"):
                self._type = search_field("Type", kind, self._changed)
                self._key = search_field("Keys from", key, self._changed, KEY_LIMIT)
            with box("card flush"):
                self._table = Table("Actors", COLUMNS)
            self._pager = Pager("Previous", "Next", viewer.refresh)

    def _changed(self) -> None:
        remember("/actors", type=self._type.value, key=self._key.value)
        self._pager.reset()

    async def read(self) -> None:
        """Reads the current page of actors, and shows it."""
        kind, key = (self._type.value or "").strip(), self._key.value or ""
        self._key.enabled = bool(kind)
        after = self._pager.cursor or (kind, key, "")
        told = await self._viewer.ask("actors.list", actor=kind, limit=PAGE, after=after)
        rows = [_actor_row(actor) for actor in told["actors"]]
        self._table.show(rows, "No actor was found." if kind else NOTHING)
        self._pager.show(counted(len(rows), "actor") if rows else "", told["next"], len(rows))


class ActorView:
    """Shows one actor. Its turns are listed even after it has been deleted."""

    def __init__(self, viewer: Viewer, kind: str, key: str) -> None:
        self._viewer = viewer
        self._type, self._key = kind, key
        self._used = 0.0
        """When the actor was last used, according to the page."""
        with viewer.main:
            with box("bar"):
                text(line(f"{kind} {key}"), "grow", "h1")
                self._chat = text("Chat", "button primary", "a")
                self._delete = button("Delete…", self._ask_to_delete, "danger steady")
            self._absent = text(classes="notice warn").props("role=status")
            with box("card") as self._present:
                self._facts = Facts("About the actor")
            self.transcript = TranscriptCard(viewer, kind, key)
            with card("Memory") as self._stored:
                self._memory = Table("Contents of the memory", ("Name", "Value"))
                self._names = Pager("Previous", "Next", viewer.refresh)
            with card("Turns"):
                self._turns = Table("List of turns", RUN_COLUMNS).classes("runs")
                self._older = Pager("Newer", "Older", viewer.refresh)
        for each in (self._present, self._stored, self._delete, self._chat):
            each.visible = False

    async def read(self) -> None:
        """Reads the actor's state and memory, and shows them."""
        try:
            actor = await self._viewer.ask(
                "actors.show", actor=self._type, key=self._key, after=self._names.cursor or ""
            )
        except Refused as refused:
            if refused.kind != "UnknownActor":
                raise
            self._present.visible = self._stored.visible = self._delete.visible = False
            self._absent.text = "This actor has no memory and no unfinished turn."
            await self.transcript.show([])
            return
        await self.transcript.show(actor["memory"])
        self._present.visible = self._stored.visible = True
        self._delete.visible = self._viewer.offers.delete_actor(actor)
        self._absent.text, self._used = "", actor["used"]
        holder, following = actor["holder"], next(iter(actor["queue"]), None)
        self._facts.show(
            {
                "State": _state(actor),
                "Current turn": holder and {"text": holder, "href": run_url(holder)},
                "Next turn": following and {"text": following, "href": run_url(following)},
                "Queued": f"{actor['queued']:,}",
                "Memory": size_text(actor["bytes"]),
                "Last used": {"time": actor["used"]},
                "Expires": _expiry(actor),
                "Partition": str(actor["partition"]),
            }
        )
        rows = [
            row for entry in actor["memory"] for row in _memory_rows(entry, self.transcript.name)
        ]
        self._memory.show(rows, "The memory is empty.")
        self._names.show("", actor["next"], len(rows))

    async def read_turns(self) -> None:
        """Reads the current page of the actor's turns, and shows it."""
        only = {"actor": (self._type, self._key), "before": self._older.cursor}
        told = await self._viewer.ask("tasks", limit=TURNS_PAGE, everywhere=True, only=only)
        rows = [run_row(task, time.time()) for task in told["tasks"]]
        self._turns.show(rows, "No turn of this actor is stored.")
        self._older.show("", told["next"], len(rows))
        await self._offer_chat(told["tasks"])

    async def _offer_chat(self, turns: list[dict[str, Any]]) -> None:
        """Links to a chat with the handler that was last sent a message."""
        await self._viewer.read_offers()
        for name in dict.fromkeys(task["skill"].rpartition("@")[0] for task in turns):
            may_call = self._viewer.offers.start(name, {"type": self._type, "key": self._key})
            if may_call and (await self._viewer.skill(f"{name}@")).message_input:
                self._chat.props["href"], self._chat.visible = chat_url(name, self._key), True
                return
        self._chat.visible = False

    def _ask_to_delete(self) -> None:
        confirm(self._viewer, "Delete this actor", DELETING, partial(self._deleted, self._used))

    async def _deleted(self, used: float) -> str:
        now = await self._viewer.ask("actors.show", actor=self._type, key=self._key)
        if now["used"] != used:
            raise Outdated("The actor has taken another turn.")
        await (await self._viewer.client()).delete_actor(self._type, self._key)
        return "Deleted"


def _actor_row(actor: dict[str, Any]) -> Row:
    url = actor_url(actor["actor"], actor["key"])
    return url + actor["space"], (
        {"text": line(actor["key"]), "href": url},
        actor["actor"],
        _state(actor),
        f"{actor['queued']:,}",
        size_text(actor["bytes"]),
        {"time": actor["used"]},
        _expiry(actor),
    )


def _state(actor: dict[str, Any]) -> Cell:
    released = f"{counted(actor['released'], 'turn')} released the key" if actor["released"] else ""
    return badge("busy" if actor["busy"] else "waiting" if released else "idle", released)


def _expiry(actor: dict[str, Any]) -> Cell:
    if actor["expires"]:
        return {"time": actor["expires"]}
    idle_s = actor["expire"]
    return f"{exact_duration(idle_s)} after its last turn" if idle_s else "never"


def _memory_rows(entry: dict[str, Any], transcript: str) -> list[Row]:
    name = entry["name"]
    if entry["kind"] == "value":
        return [(name, (name, _value(entry["value"])))]
    length = entry["length"]
    if name == transcript:
        return [(name, (name, f"{counted(length, 'item')}, shown as the transcript"))]
    return [
        (f"{name}\0{at}", ({"text": name, "note": f"item {at:,} of {length:,}"}, _value(item)))
        for at, item in enumerate(entry["tail"], length - len(entry["tail"]) + 1)
    ]


def _value(value: Any) -> Cell:
    return {"text": as_json(value, 0), "mono": True}
