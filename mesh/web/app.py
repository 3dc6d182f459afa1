"""The web UI as an ASGI application, which routes each address to its view."""

import asyncio
from pathlib import Path

from fastapi import Depends, FastAPI, HTTPException, Request
from fastapi.responses import PlainTextResponse
from nicegui import app, ui

from mesh.client import AsyncClient
from mesh.local.errors import Forbidden
from mesh.storage.folder import MeshFolder
from mesh.web.board_search import Wanted
from mesh.web.callers import TABS_LIMIT, Caller, sections_for, sees_everything
from mesh.web.certificates import Certificates
from mesh.web.guard import CALLER
from mesh.web.tabs import CLOSED_S, RESENT_LIMIT, tabs_of
from mesh.web.viewer import TROUBLES, Viewer
from mesh.web.views.activity import ActivityView
from mesh.web.views.actors import ActorsView, ActorView
from mesh.web.views.blackboard import BlackboardView
from mesh.web.views.chain import ChainView
from mesh.web.views.chat import ChatView
from mesh.web.views.crew import CrewView
from mesh.web.views.crew_item import CrewItemView
from mesh.web.views.decisions import DecisionsView, DecisionView
from mesh.web.views.peers import Examine, PeersView
from mesh.web.views.questions import QuestionsView
from mesh.web.views.queues import QueuesView
from mesh.web.views.reactions import ReactionsView
from mesh.web.views.run import RunView
from mesh.web.views.runs import RunsView
from mesh.web.views.schedules import SchedulesView
from mesh.web.views.skills import SkillsView, StartView
from mesh.web.views.swarm import AgentsView, AgentView, MapView
from mesh.web.views.topics import TopicsView
from mesh.web.widgets import asset

BUILD_S = 30.0
"""How long a busy machine may take to build a view."""
HOME_S = 2.0
"""How long the first page waits to learn whether the mesh has reactions."""


async def _has_reactions(folder: MeshFolder) -> bool:
    """Returns whether a host declares a reaction. A peer knows that without asking any leader."""
    try:
        async with asyncio.timeout(HOME_S), AsyncClient(dir=folder.path) as client:
            return bool((await client.ask("reactions.declared", {}))["mesh"])
    except TROUBLES:
        return False  # The list of runs says what is wrong.


def application(folder: MeshFolder, decisions: Path, examine: Examine, crew: str = "") -> FastAPI:
    """Creates a mesh's web UI, once in a process. It needs a `guard.Guard` in front of it.

    Args:
        folder: the mesh folder.
        decisions: where `mesh decide` keeps certificates.
        examine: returns the findings of `mesh doctor`.
        crew: the crew on whose page it opens, if any.
    """
    certificates = Certificates(folder, decisions)

    def page(path: str, under: str = "") -> ui.page:
        """Declares a page. For a subpage, `under` is the path of the section that it belongs to."""

        async def check_access(request: Request) -> None:
            caller: Caller | None = request.scope[CALLER]
            if caller is not None and (under or path) not in sections_for(caller.grant).values():
                raise Forbidden("This view needs a token that was created with --all-runs.")
            if caller is not None and len(tabs_of(caller)) >= TABS_LIMIT:
                text = f"This token has {TABS_LIMIT} open tabs. Close some, and try again."
                raise HTTPException(429, text, {"Retry-After": "60"})

        return ui.page(path, response_timeout=BUILD_S, dependencies=[Depends(check_access)])

    @app.exception_handler(Forbidden)
    async def forbidden(_: Request, error: Forbidden) -> PlainTextResponse:
        return PlainTextResponse(error.message, 403)

    @page("/", under="/runs")
    async def home(request: Request) -> None:
        caller: Caller | None = request.scope[CALLER]
        is_search = bool(request.query_params.keys() - {"token"})
        may_see_map = sees_everything(caller.grant if caller else None)
        if may_see_map and not is_search and crew:
            await crew_page()
        elif may_see_map and not is_search and await _has_reactions(folder):
            await swarm()
        else:
            await runs(request)

    @page("/runs")
    async def runs(request: Request) -> None:
        viewer = Viewer(folder, "Runs")
        await viewer.show(RunsView(viewer, request.query_params).read)

    @page("/runs/{task}", under="/runs")
    async def run(task: str, step: str = "") -> None:
        viewer = Viewer(folder, "Runs")
        view = RunView(viewer, task, step)
        await viewer.show(view.read, view.read_events, view.task.read_parts, view.task.work.read)

    @page("/skills")
    async def skills(name: str = "") -> None:
        viewer = Viewer(folder, "Skills")
        await viewer.show(SkillsView(viewer, name).read)

    @page("/start", under="/skills")
    async def start(skill: str = "") -> None:
        viewer = Viewer(folder, "Skills")
        await viewer.show(StartView(viewer, skill).read)

    @page("/chat", under="/skills")
    async def chat(skill: str = "", key: str = "") -> None:
        viewer = Viewer(folder, "Skills")
        view = ChatView(viewer, skill, key)
        await viewer.show(view.read, view.turns.read_parts)

    @page("/questions")
    async def questions(run: str = "") -> None:
        viewer = Viewer(folder, "Questions")
        await viewer.show(QuestionsView(viewer, run).read)

    @page("/actors")
    async def actors(type: str = "", key: str = "") -> None:
        viewer = Viewer(folder, "Actors")
        await viewer.show(ActorsView(viewer, type, key).read)

    @page("/actor", under="/actors")
    async def actor(type: str = "", key: str = "") -> None:
        viewer = Viewer(folder, "Actors")
        view = ActorView(viewer, type, key)
        await viewer.show(view.read, view.read_turns, view.transcript.turns.read_parts)

    @page("/map")
    async def swarm(span: str = "") -> None:
        viewer = Viewer(folder, "Map")
        await viewer.show(MapView(viewer, span).read)

    @page("/agents")
    async def agents(span: str = "") -> None:
        viewer = Viewer(folder, "Agents")
        await viewer.show(AgentsView(viewer, span).read)

    @page("/agent", under="/agents")
    async def agent(name: str = "", span: str = "") -> None:
        viewer = Viewer(folder, "Agents")
        await viewer.show(AgentView(viewer, name, span).read)

    @page("/queues")
    async def queues(name: str = "") -> None:
        viewer = Viewer(folder, "Queues")
        await viewer.show(QueuesView(viewer, name).read)

    @page("/crew")
    async def crew_page(name: str = "", item: str = "", find: str = "") -> None:
        viewer, name = Viewer(folder, "Crew"), name or crew
        if item:
            await viewer.show(CrewItemView(viewer, certificates, name, item).read)
        else:
            await viewer.show(CrewView(viewer, name, find).read)

    @page("/topics")
    async def topics(name: str = "") -> None:
        viewer = Viewer(folder, "Topics")
        await viewer.show(TopicsView(viewer, name).read)

    @page("/reactions")
    async def reactions() -> None:
        viewer = Viewer(folder, "Reactions")
        await viewer.show(ReactionsView(viewer).read)

    @page("/trace", under="/reactions")
    async def trace(key: str = "", chain: str = "") -> None:
        viewer = Viewer(folder, "Reactions")
        await viewer.show(ChainView(viewer, key, chain).read)

    @page("/schedules")
    async def schedules() -> None:
        viewer = Viewer(folder, "Schedules")
        await viewer.show(SchedulesView(viewer).read)

    @page("/activity")
    async def activity(span: str = "") -> None:
        viewer = Viewer(folder, "Activity")
        await viewer.show(ActivityView(viewer, span).read)

    @page("/mesh")
    async def peers() -> None:
        viewer = Viewer(folder, "Mesh")
        view = PeersView(viewer, examine)
        await viewer.show(view.read, view.read_findings)

    @page("/decisions")
    async def decided() -> None:
        viewer = Viewer(folder, "Decisions")
        await viewer.show(DecisionsView(viewer, certificates).read)

    @page("/decisions/{ballot}", under="/decisions")
    async def decision(ballot: str, task: str = "", step: str = "") -> None:
        viewer = Viewer(folder, "Decisions")
        view = DecisionView(viewer, certificates, ballot, task, step)
        await viewer.show(view.read, view.read_run)

    @page("/blackboard")
    async def blackboard(
        prefix: str = "", text: str = "", where: str = "", like: str = "", ranked: str = ""
    ) -> None:
        viewer = Viewer(folder, "Blackboard")
        wanted = Wanted(prefix, text, where, like, bool(ranked))
        await viewer.show(BlackboardView(viewer, wanted).read)

    ui.add_head_html(f"<style>{asset('page.css')}</style>", shared=True)
    ui.add_head_html(f"<style>{asset('chain.css')}{asset('markdown.css')}</style>", shared=True)
    ui.add_head_html(f"<style>{asset('map.css')}{asset('crew.css')}</style>", shared=True)
    for script in ("steady.js", "connection.js", "errors.js"):
        ui.add_head_html(f"<script>{asset(script)}</script>", shared=True)
    app.colors(primary="var(--accent)")
    site = FastAPI(openapi_url=None)
    ui.run_with(
        site,
        title="stigmesh",
        favicon=asset("icon.svg"),
        dark=None,
        language="en-US",
        binding_refresh_interval=None,
        reconnect_timeout=CLOSED_S,
        message_history_length=RESENT_LIMIT,
        gzip_middleware_factory=None,
        tailwind=False,
        show_welcome_message=False,
    )
    return site
