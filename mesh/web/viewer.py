"""Connects one open tab to the mesh, and decides when its view is read again.

A view is read again when the event log of a local peer grows, which takes no request to find out.
A mesh with other hosts is polled instead. A hidden or closed tab disconnects from the mesh.

Nothing that a view has read is shared with other tabs, which may belong to other callers.
"""

import asyncio
import contextlib
import logging
import os
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar

import msgspec
from nicegui import background_tasks, ui

from mesh.client import AsyncClient, Client
from mesh.client.async_client import AsyncPlainClient
from mesh.client.client import PlainClient
from mesh.local.errors import MeshError, Refused, Unauthorized
from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused
from mesh.runtime.risks import absent
from mesh.storage.folder import MeshFolder
from mesh.telemetry.reading import sources
from mesh.web import gaps
from mesh.web.blocking import BlockingClient
from mesh.web.callers import Caller, groups_for, sees_everything
from mesh.web.guard import CALLER, SIGN_OUT
from mesh.web.hosting import as_found, health_of, hostless_warning
from mesh.web.offers import Offers
from mesh.web.skills import Skill
from mesh.web.tabs import keep_while_lost
from mesh.web.widgets import box, text
from protocols.errors import ConfigurationError

TICK_S = 0.1
PAUSE_S = 0.3
"""The shortest time between two readings. After a slow one, the pause is as long as it took."""
CALM_S = 3.0
"""The longest time between two readings."""
AT_ONCE = 0.03
"""A reading that does its own waiting returns this, and is then repeated at once."""
FIRST_S = 0.4
"""How long the first rendering of a page waits for its data."""
HEALTH_S = 0.5
"""How often the processes of this machine's peers are looked at."""
ANSWER_S = 15.0
TROUBLES = (MeshError, ConfigurationError, NoAnswer, QuestionRefused, OSError)
"""The errors that are not bugs of the page. A timeout is an `OSError`."""
TELL_VISIBILITY = """const tell = () => emitEvent('hidden', document.hidden);
document.onvisibilitychange = tell; tell();"""
Read = Callable[[], Awaitable[float | None]]
"""A *reading*: a function that reads data and updates a part of a view. It may return the most
seconds to wait before it is called again."""
T = TypeVar("T")


class Viewer:
    """Draws the frame around a view, and keeps both up to date.

    Attributes:
        main: where the view goes.
        skills: the names of the hosted skills.
        has_other_hosts: whether some peers of the mesh are on other machines.
        away: the names of the members that do not run, or are suspected of that.
        peers_running: the header's figure, such as "2 of 3", or "" while it is not known.
        grant: what the viewer's access token allows, or None for the operator.
        offers: which buttons to show. Call `read_offers` first where skills or roles matter.
    """

    def __init__(self, folder: MeshFolder, section: str) -> None:
        self.folder = folder
        self.skills: list[str] = []
        self._tab = ui.context.client
        self._caller: Caller | None = self._tab.request.scope[CALLER]
        self.grant = self._caller.grant if self._caller else None
        self.offers = Offers(self.grant)
        self._offers_at = 0.0
        self._confirm_at = 0.0
        self._has_ended = False
        self._loan = contextlib.AsyncExitStack()
        self._client: AsyncClient | None = None
        self._connecting = asyncio.Lock()
        connect = self._caller.connect if self._caller else PlainClient
        self._blocking = BlockingClient(partial(connect, folder.path))
        self._reads: tuple[Read, ...] = ()
        self._looking: asyncio.Task[None] | None = None
        self._drawn = asyncio.Event()
        self._wishes = 0
        self._files: list[str] = []
        self._sizes: list[int] = []
        self.has_other_hosts = False
        self.away: list[str] = []
        self.peers_running = ""
        self._status: dict[str, Any] | None = None
        self._status_at = self._questions_at = 0.0
        self._troubles: dict[Read, str] = {}
        self._gaps: dict[Read, gaps.Gaps] = {}
        self._draw_frame(section)
        self._tab.on_exception(self._show_failure)
        keep_while_lost(self._tab)

    def _draw_frame(self, section: str) -> None:
        ui.page_title(f"{section} · stigmesh")
        with self._tab.layout, box("top", "header") as header:
            header.move(target_index=0)  # before the main landmark, not within it
            text("Skip to the content", "skip button", "a").props("href=#content")
            text("stigmesh", "brand", "span")
            with box("", "nav").props("aria-label=Views"):
                for title, tabs in groups_for(self.grant).items():
                    self._draw_tabs(title, tabs, section)
            self._health = text("", "health", "span").props("role=status")
            if self.grant is not None:
                with box("bar", "form").props(f"method=post action={SIGN_OUT}"):
                    text(self.grant.person + " · read-only" * self.grant.read_only, "person")
                    text("Sign out", "button small", "button")
        with box("content stack").props("id=content tabindex=-1") as self.main:
            self._trouble = text(classes="notice bad trouble").props("role=alert")
            self._hostless = text(classes="notice bad").props("role=status")
            self._silent = text(classes="notice warn").props("role=status")

    def _draw_tabs(self, title: str, tabs: dict[str, str], section: str) -> None:
        with box("tabs").props(f"role=group aria-label={title}"):
            text(title, tag="small").props("aria-hidden=true")
            for name, path in tabs.items():
                with text(name, tag="a").props(f"href={path}") as link:
                    if name == section:
                        link.props("aria-current=page")
                    if name == "Questions":
                        self._questions = text("", "count", "span")

    # For views.

    async def show(self, *reads: Read) -> None:
        """Repeat each reading while the tab is visible, and wait briefly for the first one."""
        self._reads = (*reads, self._read_status, self._show_health, self._read_questions)
        ui.on("hidden", lambda event: self._stop() if event.args else self._start())
        self._tab.on_connect(self._ask_whether_hidden)
        self._tab.on_disconnect(self._stop_unless_connected)
        self._tab.on_delete(self._stop)
        self._start()
        asyncio.get_running_loop().call_later(CALM_S, self._stop_unless_connected)
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._drawn.wait(), FIRST_S)

    def refresh(self) -> None:
        """Read the view again at once."""
        self._wishes += 1

    async def client(self) -> AsyncClient:
        """Return the tab's client, which fails over to another peer when its own is lost."""
        async with self._connecting:
            if self._client is None:
                self._client = await self._loan.enter_async_context(
                    self._caller.client()
                    if self._caller
                    else AsyncPlainClient(dir=self.folder.path)
                )
            return self._client

    async def in_thread(self, work: Callable[[Client], T]) -> T:
        """Runs code that needs a blocking client, which has the viewer's own rights."""
        async with asyncio.timeout(ANSWER_S):
            return await self._blocking.run(work)

    async def ask(self, verb: str, **arguments: Any) -> Any:
        """Send a request of the local protocol, and return its answer."""
        return await self.ask_with(verb, arguments)

    async def ask_with(self, verb: str, arguments: Any) -> Any:
        """Like `ask`, but with the signature of `AsyncClient.ask`."""
        async with asyncio.timeout(ANSWER_S):
            answer = await (await self.client()).ask(verb, arguments)
        gaps.note(answer, verb)
        return answer

    async def ask_typed(self, verb: str, **arguments: Any) -> Any:
        """Like `ask`, but keep the types of the values, so that they can be written again."""
        connect = self._caller.typed_client if self._caller else AsyncClient
        async with asyncio.timeout(ANSWER_S), connect(self.folder.path) as client:
            answer = await client.ask(verb, arguments)
        gaps.note(answer, verb)
        return answer

    async def skill(self, named: str) -> Skill:
        """Return the schemas and the description of the skill ``name@version``."""
        name, _, version = named.rpartition("@")
        return msgspec.convert(await self.ask("skill", skill=name, version=version), Skill)

    async def read_offers(self) -> None:
        """Brings `offers` up to date, unless that was done a moment ago."""
        if time.monotonic() >= self._offers_at:
            self.offers.hosts = {row["skill"]: row["peers"] for row in await self.ask("skills")}
            if self.grant is None:
                self.offers.roles = (await self.ask("status")).get("roles")
            self._offers_at = time.monotonic() + CALM_S / 2

    async def act(
        self, do: Callable[[], Awaitable[str]], refused: Callable[[str], Any] | None = None
    ) -> bool:
        """Run an action, show its outcome, and return whether it succeeded.

        The reason for a failure goes to `refused`, or else into a notification.
        """
        with self.main:  # the button may be gone by then
            try:
                async with asyncio.timeout(ANSWER_S):
                    said = await do()
            except (*TROUBLES, ValueError) as error:
                if refused is None:
                    ui.notify(_reason(error), type="negative")
                else:
                    refused(_reason(error))
                return False
            if said:
                ui.notify(said)
        self.refresh()
        return True

    def warn(self, warning: str) -> None:
        """Show a warning until the reader closes it."""
        with self.main:
            ui.notify(warning, type="warning", multi_line=True, close_button="Close", timeout=0)

    def _show_failure(self, error: Exception) -> None:
        """Show an error that no handler of a button or a field has expected. NiceGUI logs it."""
        said = f"This has failed unexpectedly ({error!r}), and may or may not have taken effect."
        ui.notify(
            f"{said} The terminal of “mesh ui” has the details.",
            type="negative", multi_line=True, close_button="Close", timeout=0,
        )  # fmt: skip

    def count_questions(self, told: dict[str, Any]) -> None:
        """Update the header's count of open questions from an answer to ``questions``."""
        count = len(told["questions"]) + told["left"]
        self._questions.text = (
            (f"{count}+" if count else "?") if gaps.are_any() else str(count or "")
        )

    # While somebody looks.

    def _ask_whether_hidden(self) -> None:
        self._tab.run_javascript(TELL_VISIBILITY)

    def _start(self) -> None:
        if self._looking is None and not self._has_ended:
            self._looking = background_tasks.create(self._look(), name="viewer")

    def _stop(self) -> None:
        if self._looking is not None:
            self._looking.cancel()
            self._looking = None

    def _end(self) -> None:
        """Stops for good, even if the browser does not load the sign-in page as it is told to."""
        self._has_ended, self.main.visible = True, False
        with self.main:
            ui.navigate.reload()
        self._stop()

    def _stop_unless_connected(self) -> None:
        if not self._tab.has_socket_connection:
            self._stop()

    async def _look(self) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                for read in self._reads:
                    group.create_task(self._repeat(read))
                while True:
                    self._sizes = [_size_of(file) for file in self._files]
                    await asyncio.sleep(TICK_S)
        finally:
            await self._disconnect()

    async def _disconnect(self) -> None:
        self._client = None
        self._blocking.close()
        await self._loan.pop_all().aclose()

    async def _repeat(self, read: Read) -> None:
        while True:
            sizes, wishes, begun = self._sizes, self._wishes, time.monotonic()
            latest = await self._once(read) or CALM_S
            if read == self._reads[0]:
                self._drawn.set()
            pause = min(max(PAUSE_S, 2 * (time.monotonic() - begun)), CALM_S)
            await asyncio.sleep(AT_ONCE)
            while latest > AT_ONCE and wishes == self._wishes:
                await asyncio.sleep(TICK_S)
                waited = time.monotonic() - begun
                is_due = self.has_other_hosts or sizes != self._sizes or waited >= latest
                if is_due and waited >= pause:
                    break

    async def _once(self, read: Read) -> float | None:
        wanted, trouble = None, ""
        try:
            await self._confirm_token()
            with self.main, gaps.collected() as found:
                wanted = await read()
            if (
                found.has_listed
            ):  # Otherwise the page still shows what an earlier reading has found.
                self._gaps[read] = found
                self._silent.text = gaps.warning([*self._gaps.values()])
        except Unauthorized:
            self._end()
        except Refused as error:
            trouble = _reason(error)
        except TROUBLES as error:
            trouble = f"What is shown may be out of date: {_reason(error)}"
            self._health.text = "not connected"
            self._health.classes(replace="health bad")
            self._status, self._status_at, self.peers_running = None, 0, ""
            await self._disconnect()
        except Exception as error:  # a view must not look alive when it is not
            trouble = f"This view failed ({error!r}); the terminal of `mesh ui` has the details."
            if trouble != self._troubles.get(read):
                logging.getLogger("mesh.web").exception("a view failed")
        self._troubles[read] = trouble
        self._trouble.text = next(filter(None, self._troubles.values()), "")
        return wanted

    async def _confirm_token(self) -> None:
        """Makes a request with the token, because a view that reads only files would make none."""
        if self.grant is not None and time.monotonic() >= self._confirm_at:
            hosted = await self.ask("skills")
            self.skills = sorted({row["skill"].partition("@")[0] for row in hosted})
            self._confirm_at = time.monotonic() + CALM_S / 2

    async def _read_status(self) -> float | None:
        if time.monotonic() < self._status_at:
            return PAUSE_S
        self._files = [str(each.event_files()[-1]) for each in sources(self.folder.path)]
        self._status = await self.ask("status") if sees_everything(self.grant) else {}
        self._status_at = time.monotonic() + CALM_S / 2
        await self._show_health()
        return None

    async def _show_health(self) -> float:
        """Shows the mesh's health without a request, so that it also works if a peer hangs."""
        if (status := self._status) is None:
            return HEALTH_S
        said, tone = "connected", "good"
        if status:
            members = as_found([status, *status["members"]], absent(self.folder))
            peers = [members[0], *(each for each in members[1:] if each["state"] != "left")]
            local = {entry.id for entry in self.folder.peers()}
            self.has_other_hosts = any(peer["id"] not in local for peer in peers)
            self.skills = sorted({it.rpartition("@")[0] for peer in peers for it in peer["skills"]})
            self.away, figure, tone = health_of(peers)
            if figure != self.peers_running:
                self.peers_running = figure
                self.refresh()
            said = f"{figure} peers · via {peers[0]['name']}"
            self._hostless.text = hostless_warning(members)
        if self._silent.text:
            said, tone = f"{said} · data is missing", "bad" if tone == "bad" else "warn"
        self._health.text = said
        self._health.classes(replace=f"health {tone}")
        return HEALTH_S

    async def _read_questions(self) -> float | None:
        """Counts the open questions, which also shows every view whether all partitions answer."""
        if time.monotonic() < self._questions_at:
            return PAUSE_S
        self.count_questions(await self.ask("questions", limit=1))
        self._questions_at = time.monotonic() + CALM_S / 2
        return None


def _reason(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return f"the mesh has not answered within {ANSWER_S:g} s"
    return error.message if isinstance(error, Refused) else str(error)


def _size_of(file: str) -> int:
    try:
        return os.stat(file).st_size
    except OSError:
        return 0
