"""The MCP server of a mesh, which lists skills as tools and turns tool calls into runs.

A problem that a model can fix or should know about (invalid inputs, a failed task, no reachable
peer) is returned as a tool result with ``isError``. An unknown tool is a protocol error, as the
specification requires. Tools declare no output schema, because a call that takes too long returns
the status of its run instead of a result.
"""

import contextlib
import difflib
import itertools
from collections import deque
from importlib.metadata import version
from typing import Annotated, Any

import anyio
import msgspec
from mcp import types
from mcp.server.context import ServerRequestContext
from mcp.server.lowlevel import NotificationOptions, Server
from mcp.server.models import InitializationOptions
from mcp.server.session import ServerSession
from mcp.server.stdio import stdio_server
from mcp.server.subscriptions import InMemorySubscriptionBus, ListenHandler, ToolsListChanged
from mcp.shared.exceptions import MCPError
from mcp.types.version import MODERN_PROTOCOL_VERSIONS

from mesh.client import AsyncClient
from mesh.client.served_votes import OpenVotes
from mesh.integrations.mcp.media import blocks_of
from mesh.integrations.mcp.meta_keys import INCOMPLETE_KEY
from mesh.integrations.mcp.offer import Offer, Offered, with_items
from mesh.integrations.mcp.runs import OPEN, Report, Runs, Status
from mesh.integrations.mcp.toolsets import tool
from mesh.integrations.mcp.toolsets.selection import Selection
from mesh.local.errors import MeshError
from mesh.local.values.json_values import json_bytes

WATCH_S = 2.0
"""The seconds between two checks of which skills are hosted."""
LISTENERS_LIMIT = 256
"""How many clients with a protocol version before 2026 are notified of changes to the tools.

They are the clients that listed the tools most recently.
"""
INSTRUCTIONS = (
    "These tools are the skills of a mesh of agents. A tool named start_… begins a run that goes "
    "on by itself, and any other tool may answer with such a run where it takes long. Call "
    "`status` until the run has ended; do not start it again. A run's questions are meant for "
    "the user."
)
NO_TOOLSETS = Selection()
RunId = Annotated[str, msgspec.Meta(min_length=1, description="The run's id.")]


class _Status(msgspec.Struct, forbid_unknown_fields=True):
    """Waits until a run ends or asks something; tells its state, questions, and result or error."""

    run: RunId
    wait: Annotated[float, msgspec.Meta(ge=0, description="The most seconds to wait.")] = 20


class _Answer(msgspec.Struct, forbid_unknown_fields=True):
    """Gives the user's answer to a question that `status` listed. The first answer is final."""

    question: Annotated[
        str,
        msgspec.Meta(min_length=1, description="The question's id."),
        tool.stating(maxLength=tool.ID_LIMIT),
    ]
    value: Annotated[
        str | bool | int | float | dict[str, Any] | list[Any] | None,
        msgspec.Meta(description="One of its options, or a value that fits its schema."),
    ]


class _Cancel(msgspec.Struct, forbid_unknown_fields=True):
    """Stops a run and all that it has started. Only work with undo steps is undone."""

    run: RunId


class MeshServer(Server[Any]):
    """An MCP server that offers the skills of a mesh as tools.

    Args:
        client: A connected client, whose options apply to every call.
        offer: The selection of skills to offer.
        wait_s: The longest time that a tool call waits before it returns its run's status instead.
        answers: Whether MCP clients may answer the questions of their runs that are not for the
            caller.
        toolsets: The mesh's own tools to offer beside the skills.
    """

    def __init__(
        self,
        client: AsyncClient,
        offer: Offer,
        *,
        wait_s: float,
        answers: bool,
        toolsets: Selection = NO_TOOLSETS,
    ) -> None:
        self._toolsets = toolsets
        self._own_tools: dict[str, type[tool.Tool]] = {}
        self._desk = tool.Desk(
            client, OpenVotes(client), wait_s, toolsets.repository, toolsets.copy, toolsets.setup,
            answers,
        )  # fmt: skip
        self._client = client
        self._offer = offer
        self._wait_s = wait_s
        self._runs = Runs(client, offer, answers=answers)
        self._run_tools: dict[str, type[msgspec.Struct]] = {"status": _Status}
        if client.grant is None or not client.grant.read_only:
            self._run_tools |= {"cancel": _Cancel, "answer": _Answer}
        self._offered: dict[str, Offered] = {}
        self._changes = InMemorySubscriptionBus()
        self._listeners: deque[ServerSession] = deque(maxlen=LISTENERS_LIMIT)
        taught = toolsets.instructions(client.grant)
        about_skills = INSTRUCTIONS.replace("These", "The other", 1) if taught else INSTRUCTIONS
        super().__init__(
            "stigmesh",
            version=version("stigmesh"),
            instructions="\n\n".join([*taught, about_skills]),
            get_tool_input_schema=self._schema_of,
            on_list_tools=self._list,
            on_call_tool=self._call,
            on_subscriptions_listen=ListenHandler(self._changes),
        )

    @property
    def offered(self) -> dict[str, Offered]:
        """The skills that were found last, by the names of their tools."""
        return self._offered

    def for_caller(self, client: AsyncClient) -> "MeshServer":
        """Returns a server with the same settings, which acts through a caller's client."""
        answers = self._desk.answers
        return MeshServer(
            client, self._offer, wait_s=self._wait_s, answers=answers, toolsets=self._toolsets
        )

    def create_initialization_options(
        self, notification_options: NotificationOptions | None = None, *more: Any, **named: Any
    ) -> InitializationOptions:
        """Announces that the list of tools may change, over any transport."""
        options = notification_options or NotificationOptions(tools_changed=True)
        return super().create_initialization_options(options, *more, **named)

    async def serve_stdio(self) -> None:
        """Serves one client on stdin and stdout, until it closes stdin."""
        async with stdio_server() as (incoming, outgoing):
            await self.run(incoming, outgoing, self.create_initialization_options())

    async def watch(self) -> None:
        """Notifies clients whenever skills are added, removed or changed, until it is cancelled."""
        while True:
            with contextlib.suppress(MeshError):  # calls say that no peer answers
                await self._refresh()
            await anyio.sleep(WATCH_S)

    async def follow(self, watching: "MeshServer") -> None:
        """Does what `watch` does, but asks the mesh only after another server has seen a change."""
        seen = watching.offered
        while True:
            await anyio.sleep(WATCH_S)
            if (latest := watching.offered) is not seen:
                with contextlib.suppress(MeshError):
                    await self._refresh()
                    seen = latest

    async def _refresh(self) -> None:
        offered = await self._offer.tools(self._client)
        own = await self._toolsets.tools(self._client, offered)
        if (offered, own) == (self._offered, self._own_tools):
            return
        self._offered, self._own_tools = offered, own
        await self._changes.publish(ToolsListChanged())
        for session in [self._listeners.popleft() for _ in range(len(self._listeners))]:
            with anyio.move_on_after(WATCH_S):
                await session.send_tool_list_changed()

    def _schema_of(self, name: str) -> dict[str, Any] | None:
        return self._offered[name].tool.input_schema if name in self._offered else None

    async def _list(
        self, ctx: ServerRequestContext[Any], params: types.PaginatedRequestParams | None
    ) -> types.ListToolsResult:
        try:
            await self._refresh()
        except MeshError as error:
            raise MCPError(types.INTERNAL_ERROR, str(error)) from None
        if ctx.protocol_version not in MODERN_PROTOCOL_VERSIONS:
            self._listeners.append(ctx.session)
        tools = [offered.tool for offered in self._offered.values()]
        for name, kind in self._run_tools.items():
            hints = types.ToolAnnotations(read_only_hint=kind is _Status, idempotent_hint=True)
            tools.append(_described(name, kind, hints))
        for name, own in self._own_tools.items():
            hints = types.ToolAnnotations(read_only_hint=own.ONLY_READS)
            tools.append(_described(name, own, hints))
        return types.ListToolsResult(tools=tools)

    async def _call(
        self, ctx: ServerRequestContext[Any], params: types.CallToolRequestParams
    ) -> types.CallToolResult:
        name, inputs, report = params.name, params.arguments or {}, _reporter(ctx.session)
        try:
            if name in self._run_tools:
                wanted = msgspec.convert(inputs, self._run_tools[name])
                return _status_result(await self._steer(wanted, report))
            offered = await self._find(name)
            if not isinstance(offered, Offered):
                return _own_result(await tool.call(offered, inputs, self._desk))
            traced = self._client.options(**_trace_in(params))
            runs = Runs(traced, self._offer, answers=self._desk.answers)
            if offered.is_long:
                return _result(await runs.start(offered.skill, inputs))
            return _result_of(await runs.call(offered.skill, inputs, self._wait_s, report))
        except (msgspec.ValidationError, TypeError, ValueError) as error:
            return _error(f"InvalidInput: {error}")
        except MeshError as error:
            return _error(str(error))

    async def _find(self, name: str) -> Offered | type[tool.Tool]:
        if name not in self._offered and name not in self._own_tools:
            await self._refresh()
        known: dict[str, Offered | type[tool.Tool]] = {**self._offered, **self._own_tools}
        if name not in known:
            near = difflib.get_close_matches(name, known, 1, 0.5)
            hint = f"did you mean {near[0]}?" if near else "list the tools again"
            text = f"UnknownTool: no tool {name!r} is offered now; {hint}"
            raise MCPError(types.INVALID_PARAMS, text)
        return known[name]

    async def _steer(self, wanted: msgspec.Struct, report: Report) -> dict[str, Any]:
        if isinstance(wanted, _Status):
            return await self._runs.status(wanted.run, min(wanted.wait, self._wait_s), report)
        if isinstance(wanted, _Answer):
            return await self._runs.answer(wanted.question, wanted.value)
        assert isinstance(wanted, _Cancel), "there are three"
        return await self._runs.cancel(wanted.run)


def _described(name: str, kind: type[msgspec.Struct], hints: types.ToolAnnotations) -> types.Tool:
    schema = msgspec.json.schema(kind)["$defs"][kind.__name__]
    del schema["title"]
    return types.Tool(
        name=name,
        description=schema.pop("description"),
        input_schema=with_items(schema),
        annotations=hints,
    )


def _trace_in(params: types.CallToolRequestParams) -> dict[str, Any]:
    """Returns the caller's W3C trace context as options. The peer ignores a malformed one."""
    meta: dict[str, Any] = dict(params.meta or {})
    return {
        name: value
        for name in ("traceparent", "tracestate")
        if isinstance(value := meta.get(name), str)
    }


def _reporter(session: ServerSession) -> Report:
    """Tells a client that asked for progress each new thing that is said of a run."""
    # The protocol wants a number that grows, and a handler's fraction falls at a retry.
    numbers, last = itertools.count(1), ""

    async def report(status: Status) -> None:
        nonlocal last
        text = status.get("progress") or status["state"]
        if text != last:
            last = text
            await session.report_progress(next(numbers), message=text)

    return report


def _result_of(status: Status) -> types.CallToolResult:
    """Returns the tool result for a call of a short skill."""
    if status["state"] in OPEN:
        return _result(status, "This is no result yet. The run goes on: call `status` with its id.")
    why = "{kind}: {message}".format(**status["error"]) if "error" in status else "no reason given"
    if status["state"] != "done":
        return _error(f"{why}\n(run {status['run']}: {status['state']})")
    if "incomplete" in status:
        return _result(status["result"], why).model_copy(update={"meta": {INCOMPLETE_KEY: why}})
    return _result(status["result"])


def _status_result(status: Status) -> types.CallToolResult:
    """Returns the result of `status`, `answer` or `cancel`, with media after the text."""
    result = _result(status)
    if blocks := blocks_of(status.get("result")):
        rest = {key: each for key, each in status.items() if key != "result"}
        result.content = [*_result(rest).content, *blocks]
    return result


def _result(value: Any, *notes: str) -> types.CallToolResult:
    encoded = json_bytes(value)
    plain = msgspec.json.decode(encoded)
    blocks = blocks_of(value) or [
        types.TextContent(text=plain if isinstance(plain, str) else encoded.decode())
    ]
    return types.CallToolResult(
        content=[*blocks, *(types.TextContent(text=note) for note in notes)],
        structured_content=plain if isinstance(plain, dict) else {"result": plain},
    )


def _own_result(row: tool.Row) -> types.CallToolResult:
    """Returns what one of the mesh's own tools answers, in which nothing is taken for media."""
    encoded = json_bytes(row)
    return types.CallToolResult(
        content=[types.TextContent(text=encoded.decode())],
        structured_content=msgspec.json.decode(encoded),
    )


def _error(text: str) -> types.CallToolResult:
    return types.CallToolResult(content=[types.TextContent(text=text)], is_error=True)
