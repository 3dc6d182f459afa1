"""How long the server keeps a tab without a connection, and what a tab shows of a bug."""

import asyncio
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from nicegui import Client, core, ui

from mesh.web import tabs
from mesh.web.forms import form
from mesh.web.guard import CALLER
from mesh.web.viewer import Viewer

PAGE = SimpleNamespace(path="/", reconnect_timeout=None)


@pytest.fixture
def open_tab(monkeypatch):
    """Gives a coroutine function that builds a tab as a request would."""

    async def open_tab(token=""):
        monkeypatch.setattr(core, "loop", asyncio.get_running_loop())
        caller = MagicMock(grant=SimpleNamespace(id=token)) if token else None
        return Client(PAGE, request=MagicMock(scope={CALLER: caller}))

    monkeypatch.setattr(Client, "instances", {})
    return open_tab


def test_only_a_limited_number_of_a_tokens_lost_tabs_is_kept_for_long(open_tab, monkeypatch):
    async def kept_s(token, is_closed=False):
        with await open_tab(token) as tab:
            tabs.keep_while_lost(tab)
        tab.connect_handlers[0]()
        if is_closed:
            events["closed"]()
        tab.disconnect_handlers[0]()
        return tab.page.reconnect_timeout

    async def lose_tabs():
        assert await kept_s("ada", is_closed=True) == tabs.CLOSED_S
        assert {await kept_s("ada") for _ in range(tabs.LOST_LIMIT)} == {tabs.LOST_S}
        assert (await kept_s("ada"), await kept_s("bob")) == (tabs.CLOSED_S, tabs.LOST_S)

    events = {}
    monkeypatch.setattr(ui, "on", lambda name, handler, _: events.update({name: handler}))
    asyncio.run(lose_tabs())


def test_a_bug_in_an_action_is_shown_and_its_form_can_be_sent_again(open_tab, monkeypatch):
    async def send(_):
        raise KeyError("version")

    async def press_twice():
        with await open_tab() as tab:
            form(Viewer(MagicMock(), "Runs"), (), "Save", send)
        (element,) = (each for each in tab.elements.values() if each.tag == "form")
        (listener,) = element._event_listeners  # noqa: SLF001
        for _ in range(2):
            tab.handle_event({"id": element.id, "listener_id": listener})
            assert "KeyError('version')" in await asyncio.wait_for(shown.get(), 30)

    shown = asyncio.Queue()
    monkeypatch.setattr(ui, "notify", lambda said, **_: shown.put_nowait(said))
    asyncio.run(press_twice())
