"""The commands for blobs: blob put, get, ls, rm."""

import contextlib
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from mesh.cli.terminal.options import DirOption, JsonOption, duration_option
from mesh.cli.terminal.output import FAILED, USAGE, fail, print_json, print_table, say
from mesh.cli.terminal.target import connect, is_remote
from mesh.definitions.quantities import size_text

if TYPE_CHECKING:
    from mesh.client import Client
    from mesh.local.blob_requests import BlobRef

NAME_DIGITS = 64
KNOWN_FAULTS = {
    "TooLarge": "",
    "QuotaExceeded": "; `mesh blob ls` shows the stored blobs, and `mesh up --blobs` raises the "
    "quota",
    "NoHolder": "; was it removed, or its peer's disk lost?",
    "HolderAway": "; `mesh peers` shows which peers are unreachable",
    "UnknownBlob": "",
}

RefArgument = Annotated[
    str,
    typer.Argument(metavar="REF", help="A blob's name, or the output of `mesh blob put --json`."),
]
PeerOption = Annotated[
    str,
    typer.Option(
        "--peer",
        metavar="PEER",
        help="The local peer to use. By default, put and get use any running peer, and ls and "
        "rm use all of them.",
    ),
]


def put(
    file: Annotated[
        str, typer.Argument(metavar="FILE", help="The file to store. Pass - to read stdin.")
    ],
    peer: PeerOption = "",
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Store a file of up to 64 MiB as a blob, and print its name. It stays until you remove it.

    Notes:
        --json prints `{"blob", "size", "at": id of the peer}`, which can be passed as an input.
    """
    content = _content(file)
    with _client(at, peer) as client:
        try:
            ref = _asked(lambda: client.blobs.put(content))
        except OSError as error:
            fail(f"cannot read {file}: {error.strerror or error}", FAILED)
    if as_json:
        print_json({"blob": ref.blob, "size": ref.size, "at": ref.at})
    else:
        print(ref.blob)


def _content(file: str) -> Any:
    """A file, or all that comes out of stdin or a pipe."""
    from mesh.local.blob_requests import BLOB_LIMIT
    from mesh.local.parsing.texts import read_at_most

    path = Path(file)
    if file != "-" and path.is_file():
        return path
    if file != "-" and not path.is_fifo():
        fail(f"there is no file {file}", USAGE)
    try:
        with contextlib.nullcontext(sys.stdin.buffer) if file == "-" else path.open("rb") as pipe:
            return read_at_most(pipe, BLOB_LIMIT)
    except ValueError:
        fail(
            f"the input exceeds the limit of {size_text(BLOB_LIMIT)} for a blob: split it",
            FAILED,
        )


def get(
    ref: RefArgument,
    output: Annotated[
        Path | None,
        typer.Option("--output", "-o", metavar="FILE", help="The output file. Defaults to stdout."),
    ] = None,
    wait: Annotated[float, duration_option("--wait", "How long to wait for the blob.")] = 60.0,
    peer: PeerOption = "",
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Fetch a blob from whichever peer has it. An interrupted transfer resumes on the next try.

    Notes:
        --json needs --output.

        --json prints `{"blob", "size", "file"}`.
    """
    from mesh.local.blob_requests import PATIENCE_S

    wanted = _ref(ref)
    if wait == PATIENCE_S:
        wait = PATIENCE_S  # The default starts again whenever more has arrived.
    if as_json and output is None:
        raise typer.BadParameter(
            "--json needs an output file for the blob's contents", param_hint="--output"
        )
    with _client(at, peer) as client:
        try:
            if output is None:
                sys.stdout.buffer.write(_asked(lambda: client.blobs.get(wanted, wait=wait)))
                sys.stdout.buffer.flush()
                return
            target = output
            show = _shown if sys.stderr.isatty() else None
            size = _asked(lambda: client.blobs.save(wanted, target, wait=wait, progress=show))
        except OSError as error:
            if isinstance(error, TimeoutError):
                raise
            fail(f"cannot write {output}: {error.strerror or error}", FAILED)
    if as_json:
        print_json({"blob": wanted.blob, "size": size, "file": str(output)})
    else:
        say(f"{size_text(size)} in {output}")


def ls(peer: PeerOption = "", at: DirOption = None, as_json: JsonOption = False) -> None:
    """List the blobs on the local peers, and the disk space that they use.

    Notes:
        --json prints lines of `{"peer", "blob", "size", "kept": bool}`.

        `kept` is false for a temporary copy that was fetched from another peer.
    """
    rows: list[dict[str, Any]] = []
    uses = []
    for name, client in _running(at, peer):
        with client:
            use = client.blobs.ls()
        uses.append(f"{name}: {size_text(use.used)} of {size_text(use.quota)}")
        rows += [
            {"peer": name, "blob": row.blob, "size": row.size, "kept": row.kept}
            for row in use.blobs
        ]
    if as_json:
        for told in rows:
            print_json(told)
        return
    shown = [
        {
            **told,
            "kept": "until removed" if told["kept"] else "cached",
            "size": size_text(told["size"]),
        }
        for told in rows
    ]
    print_table(shown, ["peer", "blob", "size", "kept"])
    for line in uses:
        say(line)


def rm(
    ref: RefArgument, peer: PeerOption = "", at: DirOption = None, as_json: JsonOption = False
) -> None:
    """Remove a blob from the disks of all local peers, or of the one given by --peer.

    Exits with status 1 if none of them has the blob, or only as a copy for another member.

    Notes:
        --json prints `{"blob", "removed": [peer]}`.
    """
    from mesh.client import Refused

    wanted = _ref(ref)
    removed: list[str] = []
    for name, client in _running(at, peer):
        with client:
            try:
                if client.blobs.rm(wanted):
                    removed.append(name)
            except Refused as error:
                if error.kind != "UnknownBlob":
                    raise
    if as_json:
        print_json({"blob": wanted.blob, "removed": removed})
    elif removed:
        print(f"removed from {', '.join(removed)}")
    if not removed:
        if not as_json:
            say(
                f"mesh: no running local peer has {wanted.blob}, except perhaps as a copy for the "
                "peer where it was put: remove it there"
            )
        raise SystemExit(FAILED)


def _asked(ask: Any) -> Any:
    from mesh.client import Refused

    try:
        return ask()
    except Refused as error:
        if error.kind not in KNOWN_FAULTS:
            raise
        fail(f"{error.message}{KNOWN_FAULTS[error.kind]}", FAILED)


def _client(at: Path | None, peer: str) -> "Client":
    if not peer:
        return connect(at)
    return next(client for _, client in _running(at, peer))


def _running(at: Path | None, peer: str) -> list[tuple[str, "Client"]]:
    """The local peers that answer, or the one that is named, each with a client of its own."""
    from mesh.client import Client, NoPeer
    from mesh.local.ipc.discovery import find_folder, sockets

    if is_remote():
        fail("--peer names a peer on this host, so it cannot be used with a gateway", USAGE)
    found = sockets(find_folder(at))
    named = [(name, path) for name, path in found if peer in ("", name)]
    if not named:
        known = ", ".join(name for name, _ in found) or "none"
        fail(f"no local peer is named {peer!r}; there are: {known}", USAGE)
    clients = []
    for name, path in named:
        try:
            clients.append((name, Client(address=path)))
        except NoPeer:
            if peer:
                raise
    if not clients:
        raise NoPeer("no peer of this mesh runs; `mesh up` starts them")
    return clients


def _ref(text: str) -> "BlobRef":
    from mesh.local.blob_requests import ref_of
    from mesh.local.parsing.texts import parse_json

    try:
        given = ref_of(parse_json(text) if text.startswith("{") else text)
    except (ValueError, TypeError) as error:
        raise typer.BadParameter(str(error), param_hint="REF") from None
    if len(given.blob) != NAME_DIGITS or not all(c in "0123456789abcdef" for c in given.blob):
        raise typer.BadParameter("a blob's name has 64 hexadecimal digits", param_hint="REF")
    return given


def _shown(have: int, size: int) -> None:
    """Progress, for a terminal."""
    end = "\n" if have == size and size else ""
    sys.stderr.write(f"\r{size_text(have):>9} of {size_text(size)}{end}")
    sys.stderr.flush()
