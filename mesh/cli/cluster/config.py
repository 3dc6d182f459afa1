"""The commands `config show` and `config reset`."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import typer

from mesh.cli.terminal.local_peers import ASK_S, eligible_first, open_folder
from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import USAGE, fail, line_of, print_json, print_table, say

if TYPE_CHECKING:
    from mesh.local.ipc.discovery import PeerEntry
    from mesh.local.notices.finding import Finding
    from mesh.storage.folder import MeshFolder
    from protocols.reloads import Setting


class PeerSettings(NamedTuple):
    """The settings of one peer: those in force, or else those that its folder has saved."""

    name: str
    id: str
    settings: "list[Setting]"
    in_force: bool = True
    may_lead: bool = False


def ask_settings(
    entry: "PeerEntry", everywhere: bool, without: Sequence[str] = ()
) -> tuple[list[PeerSettings], list[Any]]:
    """Ask a local peer for its settings, or for everybody's. Also return who is missing.

    It does not ask the peers with the ids in `without`. One that does not answer gives nothing.
    """
    from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask
    from protocols.reloads import Setting

    try:
        wanted = {"everywhere": everywhere, "without": list(without)}
        told = ask(Path(entry.socket), "config", wanted, timeout_s=ASK_S)
    except (NoAnswer, QuestionRefused):
        return [], []
    peers = []
    for row in told["peers"]:
        settings = [
            Setting(**{it: each[it] for it in Setting.__struct_fields__})
            for each in row["settings"]
        ]
        peers.append(PeerSettings(row["name"], row["id"], settings, may_lead=row["may_lead"]))
    return peers, told["missing"]


def gather_settings(
    folder: "MeshFolder", answering: "list[PeerEntry]"
) -> tuple[list[PeerSettings], list[Any]]:
    """Return the settings of all members by way of these local peers, and who is missing."""
    from mesh.local.ipc.discovery import natural_key
    from mesh.runtime.process.settings import SAVED, describe

    found: dict[str, PeerSettings] = {}
    missing: list[Any] = []
    for entry in eligible_first(folder, answering):
        if entry.id not in found:
            # Local peers are asked at their sockets, which opens no links between them.
            local = [] if found else [each.id for each in answering]
            peers, lacking = ask_settings(entry, everywhere=not found, without=local)
            found |= {peer.id: peer for peer in peers}
            missing += lacking
    for entry in folder.peers():
        if entry.id not in found:
            saved = [each for each in describe(entry) if each.name in SAVED]
            found[entry.id] = PeerSettings(entry.name, entry.id, saved, in_force=False)
    ordered = sorted(found.values(), key=lambda peer: natural_key(peer.name))
    return ordered, [each for each in missing if each["id"] not in found]


def warn(finding: "Finding") -> None:
    """Print a finding about a peer's settings as one warning."""
    text = f"{finding.subject}: {finding.found}; {finding.why}. What to do: {finding.remedy}"
    say(line_of(f"mesh: warning: {text}"))


def show(
    peer: Annotated[
        str | None, typer.Argument(metavar="[PEER]", help="Show only this peer, by name or id.")
    ] = None,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show the settings that are in force on each host, and where each came from.

    Notes:
        A local peer that does not answer is shown with its saved settings. Other hosts answer only
        a peer that may hold replicas, and a warning names those that are missing. Of `notify`, only
        the host or the program is shown, because the rest may be a secret.

        --json prints lines of `{"peer", "id", "in_force", "name", "value", "origin", "file",
        "amount", "written", "is_left_over", "pending"}`.

        `origin` is `default`, `file`, `option`, or `unknown` if the value was saved without one.
        `value` is text, and `amount` is the same as a number, if it is one: bytes, MiB of
        `recording`, or milliseconds of `retention`, which was `written` so. `is_left_over` says
        that the peer's file does not have the setting, and `pending` what has changed since the
        peer started.
    """
    from msgspec.structs import asdict

    from mesh.runtime.process.launcher import running
    from mesh.runtime.process.settings import findings

    folder = open_folder(at, guess=True)
    peers, missing = gather_settings(folder, [folder.peer(name) for name in running(folder)])
    if peer is not None:
        names = ", ".join([*(each.name for each in peers), *(each["name"] for each in missing)])
        peers = [each for each in peers if peer in (each.name, each.id)]
        missing = [each for each in missing if peer in (each["name"], each["id"])]
        if not peers:
            why = missing[0]["why"] if missing else f"the known peers are {names}"
            fail(line_of(f"the settings of {peer} cannot be shown: {why}"))
    for each in peers:
        rows = [asdict(setting) for setting in each.settings]
        if as_json:
            for row in rows:
                print_json({"peer": each.name, "id": each.id, "in_force": each.in_force, **row})
            continue
        state = "" if each.in_force else " does not answer, so these are its saved settings"
        print("\n" * (each is not peers[0]) + line_of(f"{each.name}{state}:"))
        shown = [{"setting": it["name"], "from": it["file"] or it["origin"], **it} for it in rows]
        print_table(shown, ["setting", "from", "value"])
    for each in peers:
        for finding in findings(each.name, each.settings):
            warn(finding)
    for absent in missing:
        say(line_of(f"mesh: warning: {absent['name']} is not shown: {absent['why']}"))


def reset(
    names: Annotated[
        list[str], typer.Argument(metavar="SETTING…", help="A setting, as `mesh config` names it.")
    ],
    peer: Annotated[
        str | None,
        typer.Option("--peer", metavar="NAME", help="The local peer. Defaults to all of them."),
    ] = None,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Give saved settings of this host's peers their defaults, from their next start on.

    A line in the configuration file sets its value again at that start. A shorter retention or a
    smaller quota can delete data.

    Notes:
        --json prints lines of `{"peer", "name", "was", "value"}`.
    """
    from mesh.runtime.process import settings

    if unknown := [name for name in names if name not in settings.SAVED]:
        fail(f"{unknown[0]} is not a saved setting. These are: {', '.join(settings.SAVED)}", USAGE)
    folder = open_folder(at)
    for entry in folder.peers() if peer is None else [folder.peer(peer)]:
        changed = folder.change_peer(entry.name, partial(settings.reset, keys=names))
        for old, new in zip(settings.describe(entry), settings.describe(changed), strict=True):
            if old.name not in names:
                continue
            if as_json:
                print_json(
                    {"peer": entry.name, "name": old.name, "was": old.value, "value": new.value}
                )
            else:
                text = f"{old.name} was {old.value}, and is {new.value} from the next start on"
                print(line_of(f"{entry.name}: {text}"))
