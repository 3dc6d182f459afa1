"""The command that shrinks the stores of stopped peers."""

from typing import Annotated

import typer

from mesh.cli.terminal.local_peers import open_folder
from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import FAILED, fail, print_json


def compact(
    peers: Annotated[
        list[str] | None,
        typer.Argument(metavar="[PEER]...", help="The stopped peers to compact. Defaults to all."),
    ] = None,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Return the space of deleted tasks and entries to the file system.

    Stop the peer first. Its disk needs room for twice the data that remains.

    Notes:
        Exits with status 1 if one of the peers is running.

        --json prints `{"peer", "before_bytes", "after_bytes"}` for each peer.
    """
    from mesh.local.ipc.discovery import running_pid
    from mesh.storage.board_file import BOARD_STORE
    from mesh.storage.lock import FolderLock
    from mesh.storage.store.compaction import MIB, compact_store
    from mesh.storage.store.tables import STORE

    folder = open_folder(at)
    entries = [folder.peer(name) for name in peers] if peers else folder.peers()
    places = {entry.name: folder.peer_folder(entry.name) for entry in entries}
    for name, place in places.items():
        if running_pid(place.path) is not None:
            advice = f"stop it with `mesh down {name}`, and run `mesh compact {name}`"
            fail(f"{name} is running, so nothing was compacted: {advice}", FAILED)
    for name, place in places.items():
        with FolderLock(place.path):
            before = after = 0
            for path, kind in ((place.store, STORE), (place.board, BOARD_STORE)):
                if path.exists():
                    log = path.with_name(f"{path.name}-wal")
                    before += sum(each.stat().st_size for each in (path, log) if each.exists())
                    compact_store(path, kind)
                    after += path.stat().st_size
        if as_json:
            print_json({"peer": name, "before_bytes": before, "after_bytes": after})
        else:
            print(f"compacted {name} from {before / MIB:,.1f} MiB to {after / MIB:,.1f} MiB")
