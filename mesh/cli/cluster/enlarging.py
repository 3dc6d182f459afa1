"""Gives an enlarged development mesh a new mesh's electors, and a restored one those it lacks."""

from collections.abc import Callable
from pathlib import Path

from mesh.cli.cluster.electors import change_electors
from mesh.cli.terminal.local_peers import ASK_S, ask_peer, running_peers
from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask
from mesh.runtime.process.development_folder import is_development, pending_enlargement
from mesh.runtime.process_table import is_paused
from mesh.storage.electorate import DEFAULT_ELECTORS
from mesh.storage.folder import MeshFolder
from protocols.errors import ConfigurationError

BY_HAND = "`mesh electors add PEER…` adds them"


def appoint_new_peers(folder: MeshFolder, say: Callable[[str], None]) -> bool:
    """Make the new peers electors, if there are any. Return whether the electors have changed.

    Raises:
        SystemExit: The electors did not commit the change. The next start tries again.
    """
    if (noted := pending_enlargement(folder)) is None:
        return False
    awake = [
        entry
        for entry in running_peers(folder)
        if (pid := folder.peer_folder(entry.name).running_pid()) and not is_paused(pid)
    ]
    if not awake:
        return False
    kind, most = "development", noted.electors or DEFAULT_ELECTORS
    if not is_development(folder):
        kind, most = "restored", _expected_electors(Path(awake[0].socket))
    if not most:
        folder.enlarging.unlink(missing_ok=True)
        return False
    electors = ask_peer(awake[0], "electorate", None)["electors"]
    others = [
        entry
        for entry in folder.peers()
        if entry.id not in electors and not folder.peer_folder(entry.name).revoked.exists()
    ]
    room = min(noted.electors or most, most) - len(electors)
    if noted.electors is None and room <= 0:
        others = []
    elif noted.electors is None and any(entry.id in noted.earlier for entry in others):
        say(f"the new peers do not vote, because some of the earlier ones do not: {BY_HAND}")
        others = []
    elif room < 0:
        say(f"the mesh has {len(electors)} electors already: `mesh electors remove` removes some")
    present = {entry.id for entry in awake}
    added = [entry.id for entry in others if entry.id in present][: max(room, 0)]
    awaited = [entry.name for entry in others if entry.id not in present and len(added) < room]
    try:
        if added:
            change_electors(folder, awake[0], None, added, [])
            say(f"this is a {kind} mesh, so {len(electors) + len(added)} peers now vote")
    except ConfigurationError as error:
        say(f"the new peers do not vote: {error}; {BY_HAND}")
        added, awaited = [], []
    if awaited:
        say(f"not running, and so not voting yet: {', '.join(awaited)}. `mesh up` tries again")
    else:
        folder.enlarging.unlink(missing_ok=True)
    return bool(added)


def _expected_electors(socket: Path) -> int:
    """Return how many electors a restored mesh expects, or 0 if it is not known to lack any."""
    try:
        lacking = ask(socket, "restore.electors", None, ASK_S)
    except (NoAnswer, QuestionRefused):
        return 0
    return int(lacking["expected"]) if lacking else 0
