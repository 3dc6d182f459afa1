"""The command that shrinks the files of stopped peers, and takes deleted data out of them."""

import shutil
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated

import typer

from mesh.cli.terminal.local_peers import open_folder
from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import FAILED, fail, line_of, print_json, say
from mesh.definitions.quantities import size_text

if TYPE_CHECKING:
    from mesh.runtime.process.journal_purge import Uncollected
    from mesh.storage.folder import PeerFolder

COLLECTED = "all members have the deletes or have been away for 7 days, and this peer has run since"
OTHER_FILES = (
    ("recording", "all recent writes", "newer steps overwrite it; you may delete it now"),
    (
        "events*.jsonl",
        "keys, error messages and logged lines",
        "64 MiB of further events have been written",
    ),
    ("*.log", "what handlers have printed", "you delete it"),
    ("superseded-*", "an earlier copy of a store", "you delete it"),
    ("set-aside", "records that a start could not read", "you delete it"),
    ("blobs/*", "the blobs that entries referred to", "you remove them with `mesh blob rm`"),
)
"""The files that are not compacted: a pattern, what they may hold, and until when."""


def compact(
    peers: Annotated[
        list[str] | None,
        typer.Argument(metavar="[PEER]...", help="The stopped peers to compact. Defaults to all."),
    ] = None,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Remove deleted tasks and entries from a peer's files, and name those that may still have any.

    Stop the peer first. Its disk needs room for twice the data that remains. The peer rebuilds its
    search index afterwards.

    Notes:
        Exits with status 1 if one of the peers is running.

        --json prints `{"peer", "before_bytes", "after_bytes", "remains"}` for each peer. `remains`
        lists `{"files", "holds", "until"}`.
    """
    from mesh.local.ipc.discovery import running_pid
    from mesh.runtime.process.journal_purge import purge_journal
    from mesh.storage.board_file import BOARD_STORE
    from mesh.storage.journal import JOURNAL
    from mesh.storage.lock import FolderLock
    from mesh.storage.store.compaction import compact_store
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
            before = _store_bytes(place)
            if place.search.exists():
                shutil.rmtree(place.search)
            uncollected = purge_journal(folder, place)
            files = (place.store, STORE), (place.board, BOARD_STORE), (place.journal, JOURNAL)
            for path, kind in files:
                if path.exists():
                    compact_store(path, kind)
            after, remains = _store_bytes(place), list(_remains(place, uncollected))
        if as_json:
            rows = [dict(zip(("files", "holds", "until"), it, strict=True)) for it in remains]
            print_json(
                {"peer": name, "before_bytes": before, "after_bytes": after, "remains": rows}
            )
            continue
        print(f"compacted {name} from {size_text(before)} to {size_text(after)}", flush=True)
        say(line_of(f"deleted entries are in no file of {place.path}, except perhaps in these:"))
        for names, holds, until in remains:
            say(line_of(f"  {', '.join(names)}: {holds}, until {until}"))


def _store_bytes(place: "PeerFolder") -> int:
    names = (path.name + ending for path in (place.store, place.board) for ending in ("", "-wal"))
    return sum(path.stat().st_size for name in names if (path := place.path / name).exists())


def _remains(place: "PeerFolder", left: "Uncollected") -> Iterator[tuple[list[str], str, str]]:
    """Yields the files that may still have something of deleted entries, what, and until when."""
    again = "; then compact it again"
    if left.in_journal:
        until = f"the peer has started, and dealt with its damaged records{again}"
        yield [place.journal.name, place.board.name], "the deleted values", until
    if left.expired:
        until = f"a minute after their expiry, once a majority of the peers runs{again}"
        yield [place.board.name], "the values that have expired", until
    if left.tombstones:
        yield [place.board.name], "deleted keys, field names and set elements", COLLECTED + again
    yield (
        [place.store.name, place.journal.name],
        "what reactions were given, and what tasks and workflows have read or written",
        "two hours after their retention (30 days by default) or after `mesh erase`, and `mesh "
        f"tasks --tag key=KEY` lists an entry's reactions{again}",
    )
    for pattern, holds, until in OTHER_FILES:
        found = (path.relative_to(place.path).parts[0] for path in place.path.glob(pattern))
        if names := sorted(set(found)):
            yield names, holds, until
