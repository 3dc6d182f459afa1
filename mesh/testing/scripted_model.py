"""A language model for tests, which answers from a script and fails on demand, in virtual time.

It takes the place of the HTTP libraries' network transports. So the application keeps its own
client, URL and model, and that client's parsing, errors and retries are tested too.
"""

import asyncio
import json
import sys
from collections.abc import AsyncIterator, Callable, Generator, Iterator, Mapping
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import Any, NamedTuple

from mesh.agent.current import current_context
from mesh.agent.workflow.model_requests import api_of, body_of
from mesh.agent.workflow.step_positions import STEP
from mesh.local.errors import MeshError
from mesh.local.ipc.value_encoding import made_plain
from mesh.local.parsing.durations import Duration, seconds_of
from mesh.models.hosting import LocalServer, State
from mesh.testing.model_formats import ModelRequest, ToolCall, read_request, write_answer
from simulations.executor.context import VirtualContext, block_thread
from simulations.executor.errors import NotRecorded
from simulations.executor.foreign_awaits import RefusingLoop
from simulations.executor.hosted_agents import HostedAgents
from simulations.executor.probes import Effect

MODEL_FAULTS = ("rate-limit", "outage", "slow-answer", "cut-off", "garbage")
GARBAGE = 'Certainly! Here is {"what you asked'
_REFUSALS = {"rate-limit": (429, "rate_limit_exceeded"), "outage": (503, "service_unavailable")}
_LOCAL_SERVER: dict[str, Callable[..., object]] = {
    "__init__": lambda *_: None,
    "in_use": lambda _: nullcontext(),
    "find": lambda *_: State(key="the key of a scripted model"),
}


class _Failure(NamedTuple):
    fault: str
    seconds: float
    until: float


class ScriptedModel:
    """Answers the model requests of all handlers in a ``LocalMesh(model=…)``, without a network.

    It speaks the APIs of OpenAI, Anthropic and Gemini, with or without streaming, at any URL. It
    also stands in for the local model, which is then neither downloaded nor started.

    A token is four characters. An answer that exceeds the request's ``max_tokens`` is cut there and
    marked as its provider would mark it, and a tool call that does not fit is left out. Outside
    `explore`, a blocking client's pauses between retries take real time, and its answers in a plain
    step take no time.

    Args:
        script: One text for all requests, a dict from parts of prompts to answers, or a function
            from a `ModelRequest` to an answer. An answer is a text, a `ToolCall`, a list of
            those calls, or any other value, which is sent as JSON.
        takes: The virtual time that each answer takes.

    Attributes:
        requests: The requests that it has answered in the latest mesh, including repeats.
    """

    def __init__(
        self,
        script: str | Mapping[str, Any] | Callable[[ModelRequest], Any],
        *,
        takes: Duration = 0.0,
    ) -> None:
        if not (isinstance(script, str | Mapping) or callable(script)):
            raise TypeError(
                "a script must be a text, a dict or a function. A list would get out of step, "
                "because faults make requests come again"
            )
        self._script, self._takes = script, seconds_of(takes, "takes")
        self._agents: HostedAgents | None = None
        self._failures: dict[str, _Failure] = {}
        self._aimed: dict[str, _Failure] = {}
        self._held_since: float | None = None
        self.requests: list[ModelRequest] = []

    def fail(self, fault: str, seconds: Duration = 1.0, *, task: str = "") -> None:
        """Makes requests fail from now on. `explore` does this by itself.

        Args:
            fault: ``rate-limit`` and ``outage`` answer 429 and 503 for `seconds`. The others
                affect the next answer: ``slow-answer`` adds `seconds`, ``cut-off`` breaks the
                connection halfway, and ``garbage`` sends a text that is no valid JSON.
            seconds: The duration, in virtual time.
            task: The id of the only task to affect.
        """
        if fault not in MODEL_FAULTS:
            raise ValueError(f"a model has no fault {fault!r}; use {', '.join(MODEL_FAULTS)}")
        if self._agents is None:
            raise RuntimeError("call fail inside the with block of a LocalMesh(model=…)")
        seconds = seconds_of(seconds, "seconds")
        self._failures[task] = _Failure(fault, seconds, self._now() + seconds)

    def aim(self, fault: str, seconds: float, task: str) -> None:
        """Internal. As `fail`, for `explore`. The test's own faults come first."""
        self._aimed[task] = _Failure(fault, seconds, self._now() + seconds)

    def is_failing(self, task: str) -> bool:
        """Internal. Returns whether a fault of the test's own awaits a task's next request."""
        return any(self._holds(self._failures, key) for key in (task, ""))

    @contextmanager
    def prolonging(self) -> Iterator[bool]:
        """Internal. Stops the clock of the test's own refusals, and yields whether there is one."""
        held = {
            key: each
            for key, each in self._failures.items()
            if each.fault in _REFUSALS and self._holds(self._failures, key)
        }
        if self._held_since is not None:
            yield bool(held)
            return
        self._held_since = since = self._now()
        try:
            yield bool(held)
        finally:
            self._held_since = None
            for key, each in held.items():
                if self._failures[key] is each:
                    self._failures[key] = each._replace(until=each.until + self._now() - since)

    @contextmanager
    def serving(self, agents: HostedAgents) -> Iterator[None]:
        """Internal. Answers requests during a ``with`` block."""
        self._agents, self._failures, self._aimed, self.requests = agents, {}, {}, []
        with ExitStack() as undo:
            undo.callback(setattr, self, "_agents", None)
            for name in filter(find_spec, ("httpx", "httpx2")):
                self._divert(import_module(name), agents, undo)
            gemini = sys.modules.get("google.genai._api_client")
            if getattr(gemini, "has_aiohttp", False):  # It would prefer that, and pass us by.
                undo.callback(setattr, gemini, "has_aiohttp", True)
                vars(gemini)["has_aiohttp"] = False
            for name, stand_in in _LOCAL_SERVER.items():
                undo.callback(setattr, LocalServer, name, getattr(LocalServer, name))
                setattr(LocalServer, name, stand_in)
            yield

    def _divert(self, http: Any, agents: HostedAgents, undo: ExitStack) -> None:
        usual = http.HTTPTransport.handle_request
        usual_async = http.AsyncHTTPTransport.handle_async_request

        def handle(transport: object, request: Any) -> Any:
            if not api_of(request):
                return usual(transport, request)
            exchange = self._exchange(http, agents, request, _parts)
            try:
                while True:
                    block_thread(next(exchange))
            except StopIteration as end:
                return end.value

        async def handle_async(transport: object, request: Any) -> Any:
            if not api_of(request):
                return await usual_async(transport, request)
            exchange = self._exchange(http, agents, request, _async_parts)
            loop: object = asyncio.get_running_loop()
            is_virtual = isinstance(loop, RefusingLoop)
            try:
                while True:  # noqa: ASYNC110  # It polls nothing.
                    await asyncio.sleep(next(exchange) * is_virtual)
            except StopIteration as end:
                return end.value

        undo.callback(setattr, http.HTTPTransport, "handle_request", usual)
        undo.callback(setattr, http.AsyncHTTPTransport, "handle_async_request", usual_async)
        http.HTTPTransport.handle_request = handle
        http.AsyncHTTPTransport.handle_async_request = handle_async

    def _exchange(
        self, http: Any, agents: HostedAgents, request: Any, parts: Callable[..., object]
    ) -> Generator[float, None, Any]:
        """Yields the seconds to wait, and returns the HTTP response."""
        body, context = json.loads(body_of(request)), current_context()
        # Gemini's API and Vertex AI have these two in the path, as in `models/NAME:streamVERB`.
        name, _, verb = request.url.path.rpartition("/")[2].partition(":")
        model = str(body.get("model") or name)
        is_streamed = bool(body.get("stream")) or verb.startswith("stream")
        effect = Effect("model", model, "", STEP.get())
        if isinstance(context, VirtualContext):
            yield context.reached(effect, "before")
        fault, seconds = self._take_failure(context.task if context else "")
        if fault in _REFUSALS:
            status, code = _REFUSALS[fault]
            left = {"retry-after": f"{seconds + 0.001:.3f}"} if status == 429 else {}
            error = {"message": f"an injected {fault}", "type": code, "code": code}
            return http.Response(status, headers=left, json={"error": error})
        try:
            data = self._answer(
                api_of(request) or "", read_request(model, body), fault, is_streamed
            )
        except Exception as mistake:
            # The client would take it for a broken connection, and try again.
            agents.verdict = _verdict(mistake)
            raise
        takes = self._takes + (seconds if fault == "slow-answer" else 0)
        limit = request.extensions.get("timeout", {}).get("read") or takes
        yield min(takes, limit)
        if takes > limit:
            raise http.ReadTimeout("timed out", request=request)
        if isinstance(context, VirtualContext):
            yield context.reached(effect, "after")
        cut = http.RemoteProtocolError("the answer was cut off") if fault == "cut-off" else None
        kind = "text/event-stream" if is_streamed else "application/json"
        return http.Response(200, headers={"content-type": kind}, content=parts(data, cut))

    def _now(self) -> float:
        assert self._agents is not None, "it is serving"
        return self._agents.clock()

    def _left(self, failures: dict[str, _Failure], key: str) -> float:
        since = self._held_since if failures is self._failures else None
        return failures[key].until - (self._now() if since is None else since)

    def _holds(self, failures: dict[str, _Failure], key: str) -> bool:
        if key not in failures:
            return False
        return failures[key].fault not in _REFUSALS or self._left(failures, key) > 0

    def _take_failure(self, task: str) -> tuple[str, float]:
        """Returns a request's fault or "", and its seconds, or those that a refusal has left."""
        for failures, key in ((self._failures, task), (self._failures, ""), (self._aimed, task)):
            if self._holds(failures, key):
                if failures[key].fault in _REFUSALS:
                    return failures[key].fault, self._left(failures, key)
                return failures.pop(key)[:2]
        return "", 0

    def _answer(self, api: str, request: ModelRequest, fault: str, is_streamed: bool) -> bytes:
        self.requests.append(request)
        write = partial(write_answer, api, request, len(self.requests), is_streamed=is_streamed)
        answer = GARBAGE if fault == "garbage" else self._look_up(request)
        calls: list[Any] = answer if isinstance(answer, list) else [answer]
        if calls and all(isinstance(each, ToolCall) for each in calls):
            return write("", calls)
        text = answer if isinstance(answer, str) else json.dumps(made_plain(answer))
        return write(text, ())

    def _look_up(self, request: ModelRequest) -> Any:
        script = self._script
        if not isinstance(script, Mapping):
            return script if isinstance(script, str) else script(request)
        for part, answer in script.items():
            if part in request.prompt:
                return answer
        raise NotRecorded(
            f"the model's script has no answer to {request.prompt!r}: add a part of that prompt "
            'as a key, or "" for all other prompts'
        )


def _verdict(mistake: Exception) -> MeshError:
    if isinstance(mistake, NotRecorded):
        return mistake
    verdict = NotRecorded(f"the model's script raised {mistake!r}")
    verdict.__cause__ = mistake
    return verdict


def _parts(data: bytes, cut: Exception | None) -> Iterator[bytes]:
    yield data[: len(data) // 2]
    if cut is not None:
        raise cut
    yield data[len(data) // 2 :]


async def _async_parts(data: bytes, cut: Exception | None) -> AsyncIterator[bytes]:
    for part in _parts(data, cut):
        yield part
