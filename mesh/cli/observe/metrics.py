"""The commands that export the peers' telemetry to other systems: metrics and spans."""

import contextlib
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any

import typer

from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import USAGE, fail, print_json, say

POLL_S = 0.2
GATHER_S = 1.0
IDLE_LOOKS = 2
"""So many looks without a running peer, a second apart, are the end of a mesh."""
LOOPBACK = "127.0.0.1"
SERVED = "metrics of"
"""How the line begins by which a server says that it has its port."""
SERVING_S = 10.0
WithMeshOption = Annotated[
    bool, typer.Option("--with-mesh", help="Exit once no peer of the mesh folder is running.")
]


def metrics(
    port: Annotated[
        int | None,
        typer.Option(
            "--port", min=0, max=65535, help="Serve the metrics on this port. 0 picks a free port."
        ),
    ] = None,
    host: Annotated[str, typer.Option("--host", help="The address to listen on.")] = LOOPBACK,
    with_mesh: WithMeshOption = False,
    at: DirOption = None,
) -> None:
    """Print the Prometheus metrics of the local peers once, or serve them on a port.

    Notes:
        It needs the extra `telemetry`.
    """
    prometheus = _needed("mesh.telemetry.prometheus")
    from mesh.local.ipc.discovery import find_folder

    folder = find_folder(at)
    collector = prometheus.MeshCollector(folder, from_past=port is None)
    if port is None:
        sys.stdout.write(prometheus.text(collector))
        return
    try:
        server = prometheus.Server(collector, host, port)
    except OSError as error:
        fail(f"cannot serve metrics at {host}:{port}: {error.strerror}; try another --port", USAGE)
    say(f"{SERVED} {folder} at http://{host}:{server.port}/metrics; press Ctrl-C to stop")
    try:
        _until_ended(folder, with_mesh, GATHER_S, collector.gather)
    finally:
        server.close()
        collector.close()


def spans(
    endpoint: Annotated[
        str,
        typer.Option(
            "--endpoint",
            metavar="URL",
            help="The URL of an OTLP collector, such as http://localhost:4318/v1/traces. By "
            "default, the OTEL_EXPORTER_OTLP_… environment variables are used.",
        ),
    ] = "",
    with_mesh: WithMeshOption = False,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Send the local peers' spans to an OpenTelemetry collector, until you press Ctrl-C.

    With --json, the spans are printed instead of sent.

    Notes:
        Without --json, it needs the extra `telemetry`.

        --json prints lines of `{"trace", "span", "parent", "name", "kind", "peer", "start_us",
        "end_us", "attributes", "error", "tracestate"}`.
    """
    from mesh.local.ipc.discovery import find_folder, read_mesh
    from mesh.telemetry.reading import Following
    from mesh.telemetry.spans import Spans

    if endpoint and not endpoint.startswith(("http://", "https://")):
        raise typer.BadParameter(
            f"{endpoint!r} is not a valid URL; write http://HOST:4318/v1/traces",
            param_hint="--endpoint",
        )
    folder = find_folder(at)
    send, close = _printed, _nothing
    if not as_json:
        otel = _needed("mesh.telemetry.otel")
        exporter = _needed("opentelemetry.exporter.otlp.proto.http.trace_exporter")
        sender = otel.Sender(
            exporter.OTLPSpanExporter(endpoint=endpoint or None), read_mesh(folder).name
        )
        send, close = sender.send, sender.close
        say(
            f"spans of {folder} go to {endpoint or 'the configured collector'}; press Ctrl-C to "
            "stop"
        )
    following = Following(folder, only_events=True)
    made = Spans()

    def look() -> None:
        for entry in following.read():
            for span in made.take(entry):
                send(span)

    try:
        _until_ended(folder, with_mesh, POLL_S, look)
        # What was read last has waited for others to be read too.
        look()
        look()
    finally:
        following.close()
        close()


def serve_beside(folder: Path, port: int | None) -> None:
    """Serves metrics from a process of its own, which ends with the mesh; None serves none.

    It is told, and nothing else happens, where that does not work: peers need none of it.
    """
    import fcntl
    import subprocess

    if port is None:
        return
    log = folder / f"metrics-{port}.log"
    words = ["metrics", "--port", str(port), "--with-mesh", "--dir", str(folder)]
    process = None
    # The server holds the lock of its log for as long as it lives.
    with log.open("ab") as output, contextlib.suppress(BlockingIOError):
        fcntl.flock(output, fcntl.LOCK_EX | fcntl.LOCK_NB)
        output.truncate(0)
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", "mesh.cli", *words],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    ends = time.monotonic() + SERVING_S
    told = ""
    while time.monotonic() < ends:
        has_ended = process is not None and process.poll() is not None
        told = log.read_text(encoding="utf-8", errors="replace").strip().removeprefix("mesh: ")
        if SERVED in told:  # its own word: another program may listen at that port
            say(f"metrics at http://{LOOPBACK}:{port}/metrics")
            return
        if has_ended:
            break
        time.sleep(POLL_S / 4)
    say(f"metrics are not served: {told or f'not within {SERVING_S:g} s, see {log}'}")


def _printed(span: Any) -> None:
    import msgspec

    print_json(msgspec.to_builtins(span))


def _nothing() -> None:
    """There is nothing to close."""


def _until_ended(folder: Path, with_mesh: bool, every_s: float, look: Callable[[], None]) -> None:
    """Looks again and again, until Ctrl-C, SIGTERM, or the mesh's end where that is wanted."""
    from mesh.local.ipc.discovery import is_running

    def end(number: int, frame: object) -> None:
        raise KeyboardInterrupt

    signal.signal(signal.SIGTERM, end)
    idle, checked = 0, time.monotonic()
    try:
        while not with_mesh or idle < IDLE_LOOKS:
            look()
            time.sleep(every_s)
            if time.monotonic() - checked >= 1:
                checked = time.monotonic()
                idle = 0 if is_running(folder) else idle + 1
    except KeyboardInterrupt:
        # Asked to end, it has done what it was there for.
        return


def _needed(name: str) -> Any:
    """A module that only the extra brings."""
    from importlib import import_module

    try:
        return import_module(name)
    except ModuleNotFoundError as error:
        fail(
            f"this needs the extra `telemetry` ({error.name} is missing): "
            "pip install 'stigmesh[telemetry]'",
            USAGE,
        )
