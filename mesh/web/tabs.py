"""Decides how long the server keeps a tab that is no longer connected.

A dialog's state is on the server: what it acts on, and whether it has been sent. So the server
keeps a tab that has lost its connection, and the browser resumes that same tab. Only a tab that was
closed, or has gone to another address, is forgotten soon. `assets/connection.js` is the browser's
half of this, and keeps typed text on the screen even if the server has forgotten the tab.
"""

import copy

from nicegui import Client, ui

from mesh.web.callers import TABS_LIMIT, Caller
from mesh.web.guard import CALLER

CLOSED_S = 15.0
"""How long a closed tab is kept. NiceGUI also derives the interval of its pings from this."""
LOST_S = 3600.0
"""How long a tab is kept that has lost its connection."""
LOST_LIMIT = TABS_LIMIT // 2
"""How many tabs of one token, or of the operator, are kept that long. Others count as closed."""
RESENT_LIMIT = 1000
"""How many updates a tab can catch up on. None is sent once the loss has been noticed."""


def tabs_of(caller: Caller | None) -> list[Client]:
    """Return the tabs that are kept for a token, or for the operator, including closed ones."""
    owner = _id_of(caller)
    return [it for it in Client.instances.values() if _id_of(it.request.scope.get(CALLER)) == owner]


def keep_while_lost(tab: Client) -> None:
    """Keep the tab that is being built for `LOST_S` whenever it loses its connection."""
    tab.page = page = copy.copy(tab.page)  # NiceGUI has one timeout for all tabs of a page.
    is_closed = False

    def note_closed() -> None:
        nonlocal is_closed
        is_closed = True

    def connected() -> None:
        nonlocal is_closed
        is_closed, page.reconnect_timeout = False, CLOSED_S

    def disconnected() -> None:
        if not (is_closed or tab.has_socket_connection):
            tabs = tabs_of(tab.request.scope[CALLER])
            if sum(each.page.reconnect_timeout == LOST_S for each in tabs) < LOST_LIMIT:
                page.reconnect_timeout = LOST_S

    ui.on("closed", note_closed, [])
    tab.on_connect(connected)
    tab.on_disconnect(disconnected)


def _id_of(caller: Caller | None) -> str | None:
    return None if caller is None else caller.grant.id
