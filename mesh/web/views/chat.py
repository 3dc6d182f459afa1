"""A chat with a skill: its streamed answers, its questions, and a button that stops it.

A conversation is named by a key. For an actor's handler that is the actor's key. Calls of other
skills get it as a tag, and share nothing else.
"""

import secrets
from typing import Any

from nicegui import ui
from nicegui.events import GenericEventArguments

from mesh.local.requests.partition_status import unheard
from mesh.web import gaps
from mesh.web.conversation import Conversation
from mesh.web.fields import Field
from mesh.web.forms import Inputs, Submitter
from mesh.web.skills import Skill
from mesh.web.turns import Turns
from mesh.web.viewer import Viewer
from mesh.web.views.questions import QuestionCards
from mesh.web.views.runs import KEY_LIMIT
from mesh.web.views.skills import against_starting
from mesh.web.widgets import ASSETS, Pager, actor_url, box, button, remember, search_field, text
from mesh.web.wording import line
from protocols.tasks.messages import QUESTIONS_LIMIT

TAG = "chat"


class _Composer(ui.element, component=ASSETS / "composer.js"):
    """The box for the next message."""


class ChatView:
    """Shows the conversation `key` with the skill `name`, or a new one if the key is empty."""

    def __init__(self, viewer: Viewer, name: str, key: str) -> None:
        self._viewer = viewer
        self._skill = Skill(name, "")
        self._submitter = Submitter(name)
        self._unsent: list[tuple[str, str]] = []
        """The key and the text of the message that is being sent, and of those that follow it."""
        self._resumed = ""
        """The key of the conversation whose settings the fields have been given."""
        self._heard = 0
        """The number of the last message that the browser has sent or has been given back."""
        self.turns = Turns(viewer, self._draw)
        with viewer.main.classes("narrow chat"):
            with box("bar"):
                text(line(name), "grow", "h1")
                self._key = search_field("Conversation", key, self._switch, KEY_LIMIT)
                self._actor = text("Its actor", "button", "a")
                self._new = button("New chat", lambda: self._key.set_value(self._new_key()))
            with box("card messages").props("tabindex=0"), box("stack"):
                self._pager = Pager("Later", "Earlier", viewer.refresh)
                self._empty = text(classes="muted")
                self._messages = Conversation("Messages", has_markdown=True)
                self._questions = QuestionCards(viewer)
            self._refusal = text(classes="notice warn").props("role=status")
            self._problem = text(classes="notice bad").props("role=alert")
            with box("stack tight") as self._composer:
                self._settings = Inputs("filters")
                self._text = _Composer().on("say", self._submit).on("recall", self._give_back)
            with box("bar"):
                self._send = text("Send", "button primary", "button").props("type=button")
                self._send.on("click", js_handler=f"() => getElement({self._text.id}).send()")
                box("grow")
                self._stop = button("Stop", lambda: viewer.act(self._stopped), "danger steady")
        for each in (self._actor, self._new, self._composer, self._send, self._stop):
            each.visible = False

    async def read(self) -> None:
        """Reads the conversation's turns and questions, and updates the controls."""
        viewer = self._viewer
        await viewer.read_offers()
        self._take(await viewer.skill(f"{self._skill.skill}@"))
        skill, key = self._skill, self._present_key()
        if key and skill.message_input:
            only: dict[str, Any] = {"roots": True, "tags": [(TAG, key)]}
            if skill.actor:
                only = {"actor": (skill.actor["type"], key)}
                self._actor.props["href"] = actor_url(*only["actor"])
            earlier = await self.turns.read(skill=skill.skill, before=self._pager.cursor, **only)
            self._pager.show("", earlier)
            self._resume(key)
            alone = "" if skill.actor else " This skill is no actor, so it gets each one alone."
            self._empty.text = "" if self.turns else gaps.unless_unknown(f"No messages yet.{alone}")
        unfinished = self.turns.unfinished
        self._refusal.text = self._against_sending(key)
        self._composer.visible = not self._refusal.text
        is_busy = bool(unfinished) and skill.actor.get("busy") == "reject"
        self._send.visible = self._composer.visible and not is_busy
        if self._text.props.get("ready") != self._send.visible:
            self._text.props["ready"] = self._send.visible
        self._stop.visible = any(map(viewer.offers.cancel, unfinished))
        self._new.visible = not against_starting(viewer, skill) and self._new_key() != key
        await self._read_questions({task["task"] for task in unfinished})

    async def _read_questions(self, runs: set[str]) -> None:
        own, is_complete = [], True
        if runs:
            told = await self._viewer.ask("questions", limit=QUESTIONS_LIMIT)
            own = [each for each in told["questions"] if each["run"] in runs]
            is_complete = not unheard(told)
        await self._questions.show(own, is_complete=is_complete)

    def _take(self, skill: Skill) -> None:
        """Adopts a new version of the skill. A skill that is briefly not hosted changes nothing."""
        if skill.input_schema in (None, self._skill.input_schema):
            return
        self._skill, self._resumed = skill, ""
        self._show_settings(skill.fields())
        self._key.props["label"] = skill.actor.get("key", "Conversation")
        self._key.value = self._key.value or self._new_key()

    def _present_key(self) -> str:
        return self._skill.actor_key(self._key.value or "")

    def _show_settings(self, fields: list[Field]) -> None:
        own = (self._skill.message_input, self._skill.actor.get("key"))
        self._settings.show([it for it in fields if it.name not in own])

    def _resume(self, key: str) -> None:
        """Give the settings the values of a conversation's last message, when it is first read."""
        last = self.turns.newest
        if key == self._resumed or (last is None and gaps.are_any()):
            return
        self._resumed, skill = key, self._skill
        if last is not None and isinstance(last["input"], dict):
            names = {field.name for field in skill.fields()} & last["input"].keys()
            self._show_settings(skill.fields({name: last["input"][name] for name in names}))
        elif last is not None:
            self._show_settings(skill.blank_fields())

    def _against_sending(self, key: str) -> str:
        skill = self._skill
        if refusal := against_starting(self._viewer, skill):
            return refusal
        if not skill.message_input:
            return "This skill has no input for a message, such as “text: str”. Start it instead."
        if not key:
            return "Enter the key of a conversation, or begin a new chat."
        if skill.actor and not self._viewer.offers.start(skill.skill, skill.actor | {"key": key}):
            return "Your token may not address the actor with this key."
        if skill.has_numeric_key and not key.removeprefix("-").isdecimal():
            return "The key of this actor is a whole number."
        return ""

    def _new_key(self) -> str:
        unique, actor = str(10**8 + secrets.randbelow(9 * 10**8)), self._skill.actor
        return self._viewer.offers.new_key(actor["type"], unique) if actor else unique

    def _switch(self) -> None:
        remember("/chat", skill=self._skill.skill, key=self._key.value)
        self.turns.clear()
        self._draw([])
        self._empty.text = ""
        self._pager.reset()

    def _draw(self, messages: list[dict[str, Any]]) -> None:
        self._messages.show(messages)
        self._actor.visible = bool(messages and self._skill.actor)

    def _is_new(self, number: int) -> bool:
        """Acknowledge a message, and return whether this is its first arrival."""
        is_new = number > self._heard
        self._heard = self._text.props["heard"] = max(number, self._heard)
        return is_new

    def _give_back(self, event: GenericEventArguments) -> None:
        """Put the messages that were lost with the connection back into the box."""
        if lost := [str(said) for number, said in event.args if self._is_new(number)]:
            self._text.run_method("restore", "\n".join(lost))
            self._problem.text = "The connection was lost, so your message was not sent."

    async def _submit(self, event: GenericEventArguments) -> None:
        """Sends messages in order. If one fails, it and all later ones return to the text box."""
        unsent, (number, said) = self._unsent, event.args
        if not self._is_new(number):
            return
        unsent.append((self._present_key(), str(said)))
        if len(unsent) > 1:
            return
        self._problem.text = ""
        try:
            while unsent and await self._viewer.act(self._sent, self._problem.set_text):
                unsent.pop(0)
        finally:
            if unsent:
                self._text.run_method("restore", "\n".join(said for _, said in unsent))
                unsent.clear()

    async def _sent(self) -> str:
        skill, (key, said), client = self._skill, self._unsent[0], await self._viewer.client()
        if refusal := self._against_sending(key):
            raise ValueError(refusal)
        inputs = self._settings.value() | {skill.message_input: said}
        if skill.actor:
            inputs[skill.actor["key"]] = int(key) if skill.has_numeric_key else key
        else:
            client = client.options(tags={TAG: key})
        await self._submitter.submit(client, inputs)
        self._pager.reset()
        return ""

    async def _stopped(self) -> str:
        """Stops the newest call first, so that no queued one starts in between."""
        client = await self._viewer.client()
        for task in filter(self._viewer.offers.cancel, reversed(self.turns.unfinished)):
            if not await client.cancel(task["task"], "stopped in the chat"):
                raise ValueError("The task's leader has not answered: try again.")
        return ""
