"""Common requests through each interface of four real peers, and their writes beside etcd's."""

import json
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from mesh import Client
from tests.benchmarks.figures import Figure, median, mesh
from tests.benchmarks.other_systems import etcd_cluster
from tests.benchmarks.swarms.driver import INDEX_S, Driver, Turn, driven_mesh, medians
from tests.benchmarks.swarms.load import KEYS, SMALL, expect
from tests.support.gateway.serving import served

PYTHON = "Python"
PREFIX = "written/"
KEY, FIX = f"{PREFIX}it", {"fix": "add an index"}
CALLS = {
    "A call": ("echo", {"number": 7}, 7),
    "A call with bids": ("quoted", {"number": 7}, 7),
    "A workflow of one step": ("steps", {"count": 1}, [0]),
}
"""A skill, its inputs and its result."""
WRITE, READ, VOTE = "A blackboard write", "A blackboard read", "A vote"
WRITES = {
    "A small write alone": ("small_write", 1, 0.5, "median_ms", "ms"),
    "Small writes, 32 in flight": ("small_write", 32, 2, "rate", "/s"),
    "A write of 40 kB alone": ("large_write", 1, 0.5, "median_ms", "ms"),
    "Writes of 40 kB, 32 in flight": ("large_write", 32, 5, "rate", "/s"),
}
"""The operation, its callers, its seconds, and the figure of a turn that is shown."""
REQUEST_S, WARM_UP_S, SETTLE_S = 0.3, 0.5, 0.3

Requests = dict[str, tuple[Callable[[], Any], Any]]
"""For each row, what makes the request, and what that has to return."""


def run(rounds: int = 3, stretch: float = 1) -> Iterator[Figure]:
    """Yield the medians of so many rounds, in which the interfaces and the systems take turns."""
    etcd = etcd_cluster.name()
    yield Figure("rounds", rounds, "")
    with driven_mesh(warm_up_s=WARM_UP_S) as (driver, folder):
        yield from _interfaces(folder, rounds, REQUEST_S * stretch)
        with etcd_cluster.driven_etcd() as other:
            yield from _writes([driver, other], etcd, rounds, stretch)


def _interfaces(folder: Path, rounds: int, seconds: float) -> Iterator[Figure]:
    with ExitStack() as stack:
        client, url = (
            stack.enter_context(Client(dir=folder)),
            stack.enter_context(served(folder)).url,
        )
        client.board.put(KEY, SMALL)
        token = client.tokens.create(
            "bench", skills=["*"], votes=["judge"], board_read=[PREFIX], board_write=[PREFIX]
        ).token
        interfaces = {
            PYTHON: _of_client(client),
            "Remote client": _of_client(stack.enter_context(Client(url=url, token=token))),
            "HTTP": stack.enter_context(_over_http(url, token)),
            "MCP": stack.enter_context(_over_mcp(folder)),
            "Command": _of_command(folder),
        }
        times: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
        for _ in range(rounds):
            for row in interfaces[PYTHON]:
                for name, requests in interfaces.items():
                    times[row][name].append(_median_ms(*requests[row], seconds))
    for row, by_interface in times.items():
        found = {name: median(each) for name, each in by_interface.items()}
        yield Figure(row, found.pop(PYTHON), "ms", others=found)


def _median_ms(request: Callable[[], Any], right: Any, seconds: float) -> float:
    times, ends = list[float](), time.monotonic() + seconds
    while not times or time.monotonic() < ends:
        began = time.perf_counter()
        expect(request(), right)
        times.append(1000 * (time.perf_counter() - began))
    return median(times)


def _requests(call: Callable[[str, dict], Any], *others: Callable[[], Any]) -> Requests:
    """Take an interface's ways to call a skill, to write, to read and to vote."""
    calls = {row: (partial(call, *it[:2]), it[2]) for row, it in CALLS.items()}
    results = zip(others, (True, SMALL, "approved"), strict=True)
    return calls | dict(zip((WRITE, READ, VOTE), results, strict=True))


def _of_client(client: Client) -> Requests:
    return _requests(
        lambda skill, inputs: client.call(skill, **inputs),
        lambda: client.board.put(KEY, SMALL).replicated,
        lambda: client.board.get(KEY),
        lambda: client.decide("judge", FIX).choice,
    )


def _of_command(folder: Path) -> Requests:
    def command(*words: str, **inputs: Any) -> dict[str, Any]:
        given = [f"{name}:={json.dumps(value)}" for name, value in inputs.items()]
        return mesh(*words, *given, folder=folder)[-1]

    return _requests(
        lambda skill, inputs: command("call", skill, **inputs)["result"],
        lambda: command("board", "put", KEY, SMALL)["replicated"],
        lambda: command("board", "get", KEY)["value"],
        lambda: command("decide", "judge", **FIX)["choice"],
    )


@contextmanager
def _over_http(url: str, token: str) -> Iterator[Requests]:
    headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
    used_at = 0.0

    def ask(method: str, path: str, body: Any = None) -> Any:
        nonlocal used_at
        if time.monotonic() > used_at + 1:
            connection.close()  # The gateway closes idle connections.
        used_at = time.monotonic()
        connection.request(method, f"/v1/{path}", body and json.dumps(body).encode(), headers)
        response = connection.getresponse()
        if response.status != 200:
            raise RuntimeError(f"{path}: {response.status} {response.read()!r}")
        return json.loads(response.read())

    with closing(HTTPConnection(url.removeprefix("http://"))) as connection:
        yield _requests(
            lambda skill, inputs: ask("POST", f"skills/{skill}", inputs)["result"],
            lambda: ask("PUT", f"board/entries/{KEY}", {"value": SMALL})["replicated"],
            lambda: ask("GET", f"board/entries/{KEY}")["value"],
            lambda: ask("POST", "votes", {"skill": "judge", "input": FIX})["choice"],
        )


@contextmanager
def _over_mcp(folder: Path) -> Iterator[Requests]:
    command, pipe = (
        [sys.executable, "-m", "mesh.cli", "mcp", "--tools", "board,votes"],
        subprocess.PIPE,
    )

    def send(method: str, **others: Any) -> None:
        message = {"jsonrpc": "2.0", "method": method, **others}
        print(json.dumps(message), file=server.stdin, flush=True)

    def ask(method: str, **parameters: Any) -> Any:
        send(method, id=time.monotonic_ns() % 2**31, params=parameters)
        while "id" not in (answer := json.loads(server.stdout.readline())):
            pass
        if "error" in answer or answer["result"].get("isError"):
            raise RuntimeError(f"{method}: {answer}")
        return answer["result"]

    def tool(name: str, **arguments: Any) -> Any:
        return ask("tools/call", name=name, arguments=arguments)["structuredContent"]

    def call(skill: str, inputs: dict[str, Any]) -> Any:
        if skill in tools:
            return tool(skill, **inputs)["result"]
        return tool("status", run=tool(f"start_{skill}", **inputs)["run"])["result"]

    with subprocess.Popen(
        [*command, "--dir", folder], stdin=pipe, stdout=pipe, text=True
    ) as server:
        client = {"name": "benchmark", "version": "1"}
        ask("initialize", protocolVersion="2025-11-25", capabilities={}, clientInfo=client)
        send("notifications/initialized")
        tools = {each["name"] for each in ask("tools/list")["tools"]}
        yield _requests(
            call,
            lambda: tool("board_put", key=KEY, value=SMALL)["written"],
            lambda: tool("board_get", key=KEY)["value"],
            lambda: tool("vote", skill="judge", input=FIX)["choice"],
        )


def _writes(drivers: list[Driver], other: str, rounds: int, stretch: float) -> Iterator[Figure]:
    for driver in drivers:
        driver.turn("small_write", 32, 0, KEYS, 0)
    for row, (operation, callers, seconds, figure, unit) in WRITES.items():
        turns: dict[Driver, list[Turn]] = {driver: [] for driver in drivers}
        settle_s = INDEX_S * stretch if operation == "large_write" else SETTLE_S
        for number in range(rounds):
            for driver in drivers[::-1] if number % 2 else drivers:
                turns[driver].append(
                    driver.turn(operation, callers, seconds * stretch, 1, settle_s)
                )
        ours, theirs = (getattr(medians(each), figure) for each in turns.values())
        yield Figure(row, ours, unit, others={other: theirs})
