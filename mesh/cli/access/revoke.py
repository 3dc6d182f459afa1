"""The command that revokes a peer, an issuer, a credential or a whole host."""

from pathlib import Path
from typing import Annotated, Any

import typer

from mesh.cli.access.credentials import RENEW_S
from mesh.cli.access.key_map import KeyMap
from mesh.cli.access.proclaiming import FORCED, confirmation, electors_known, report_single_copy
from mesh.cli.access.revoke_host import HostOptions, revoke_host
from mesh.cli.cluster.drain_and_remove import evacuated
from mesh.cli.cluster.electors import take_off
from mesh.cli.terminal.local_peers import (
    ID_SHOWN,
    ask_peer,
    id_of,
    open_folder,
    running_peers,
    some_peer,
)
from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import FAILED, TIMED_OUT, fail, print_json

PeerOrId = Annotated[
    str | None, typer.Argument(metavar="PEER", help="A peer's name or id, or an issuer's id.")
]
EVACUATE_S = 30.0


def revoke(
    peer: PeerOrId = None,
    serial: Annotated[
        int | None,
        typer.Option(
            "--serial", metavar="N", min=1, help="Revoke a single credential, by its serial number."
        ),
    ] = None,
    reason: Annotated[
        str,
        typer.Option(
            "--reason",
            metavar="TEXT",
            help="The reason, which is sent to all peers, including the revoked one.",
        ),
    ] = "",
    root_key: Annotated[
        Path | None,
        typer.Option(
            "--root-key", metavar="FILE", help="Sign the revocation with the root key in this file."
        ),
    ] = None,
    force: Annotated[
        bool,
        typer.Option("--force", help="Revoke at once, even if partitions lose their majority."),
    ] = False,
    member_only: Annotated[
        bool,
        typer.Option(
            "--member-only",
            help="Keep the credentials and tokens that this issuer has signed valid. Only for a "
            "host whose disk was destroyed, not stolen.",
        ),
    ] = False,
    host: Annotated[
        bool,
        typer.Option(
            "--host",
            help="Revoke every peer and key in the mesh folder of PEER, after renewing the "
            "credentials of other peers that those keys have signed. For a stolen host.",
        ),
    ] = False,
    also: Annotated[
        list[str] | None,
        typer.Option(
            "--also",
            metavar="PEER",
            help="With --host, revoke this peer or key and its host too. Can be repeated.",
        ),
    ] = None,
    keep: Annotated[
        list[str] | None,
        typer.Option(
            "--keep",
            metavar="ID",
            help="With --host, an issuer's key of unknown place that was not on the host. Can be "
            "repeated.",
        ),
    ] = None,
    dry_run: Annotated[
        bool,
        typer.Option("--dry-run", help="With --host, show what would happen, and change nothing."),
    ] = False,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Revoke a peer, an issuer or a whole host permanently.

    Its connections are closed immediately, and every peer is notified. The command waits a few
    seconds for another member to store the revocation. If there are others and none has, the status
    is 1: the revocation is in force at one peer, and you have to repeat the command.

    Notes:
        Without --force, the status is 1 if a partition would lose its majority.

        A new peer that takes the name of a lost one is a different member, and `--to NAME` means
        the live peer. To revoke the lost peer, give its id, which `mesh doctor` shows.

        If you revoke the issuer key of the folder in which you run the command, that key is
        replaced, and the folder's running peers get new credentials first. `mesh up` does not start
        a revoked peer, and `mesh remove` takes such a peer out of its folder.

        --json prints `{"id", "serial", "reason", "elector", "left", "by", "issuer", "told",
        "replicated", "stored_by", "still_valid", "ended"}`.

        `left` is true if the peer was first removed from the electors, and `elector` is true if it
        is still one. `stored_by` names the peers that are known to have it. `replicated` is false
        if that is only the peer `told`, and null if that peer could not ask the others. In both
        cases there is a warning on stderr.

        `still_valid` lists the other keys in the peer's mesh folder as `{"id", "name", "kind"}`,
        where `kind` is peer, issuer or issuer.key. `ended` names the other peers whose credentials
        the revoked key had signed.

        --host needs the root key if an issuer's key was on the host, and a running issuer in this
        folder if other peers need new credentials. If something is missing, it revokes nothing and
        the status is 1. It is safe to repeat. With --force, it goes on although partitions lose
        their majority, or peers could not be renewed. Those peers must then join again.

        With --host, --json prints `{"revoked": [{"id", "name", "kind"}], "renewed", "ended",
        "tokens", "tokens_unanswered", "root_key", "unplaced", "electors", "reason", "told",
        "replicated", "stored_by", "dry_run"}`.

        `tokens` has the rows of `mesh token ls` that end, and `tokens_unanswered` the partitions
        that could not list theirs. `root_key` is present, earlier, absent or unknown. `unplaced`
        has the ids of issuers' keys that stay valid although nobody has reported them. `electors`
        has the ids of the revoked peers that are still electors.
    """
    from mesh.storage import authorities
    from protocols.identity import peer_of_text, text_id

    if (peer is None) == (serial is None):
        raise typer.BadParameter("name a PEER, or a credential by --serial")
    if member_only and peer is None:
        raise typer.BadParameter("--member-only needs a PEER")
    if host and (peer is None or member_only):
        raise typer.BadParameter("--host needs a PEER, and excludes --serial and --member-only")
    if not host and (also or keep or dry_run):
        raise typer.BadParameter("--also, --keep and --dry-run need --host")
    folder = open_folder(at)
    if host and peer is not None:
        options = HostOptions(reason, root_key, force, keep or [], dry_run)
        revoke_host(folder, [peer, *(also or ())], options, as_json)
        return
    entry, told = some_peer(folder, avoid=peer)
    subject = peer_of_text(id_of(entry, peer, local=folder.peers())) if peer is not None else b""
    keys = KeyMap.of(entry)
    issuers = {issuer["id"] for issuer in told["issuers"]} | authorities.issuers_here(folder)
    issuers |= keys.issuers.keys()
    is_issuer = bool(subject) and text_id(subject) in issuers and not member_only
    if is_issuer or (root_key is not None and not member_only):
        signer = authorities.root(folder, root_key)
    else:
        signer = authorities.issuer(folder, told)
    statement = signer.revocation(subject, serial or 0, reason)
    replaced = is_issuer and text_id(subject) in authorities.issuers_here(folder)
    if not force:
        # A key that is no member's may have signed credentials, even if nobody has listed it.
        members = {row["id"] for row in ask_peer(entry, "peers", None)}
        if is_issuer or serial or (signer.named is None and text_id(subject) not in members):
            renewed = [local.id for local in folder.peers()] if replaced else []
            _refuse_costly(entry, statement, renewed)
        if subject:
            _keep_majorities(entry, text_id(subject))
    electors = electors_known(entry)
    if replaced:
        # The peers of this folder change over first, so that none of them is cut off.
        authorities.replace_issuer(folder, signer)
        for local in running_peers(folder):
            ask_peer(local, "renew", None, RENEW_S)
    is_elector = bool(subject) and text_id(subject) in electors
    # It leaves by the log first: once it is cut off it would be one of the f until then.
    has_left = is_elector and take_off(folder, entry, root_key, text_id(subject)) == ""
    ask_peer(entry, "proclaim", {"statement": statement})
    # The other members no longer listen to a peer that has announced its own revocation.
    is_own = bool(subject) and text_id(subject) == entry.id
    confirmed = None if is_own else confirmation(entry, statement)
    others = confirmed["confirmed_by"] if confirmed else []
    row = {
        "id": text_id(subject) if subject else None,
        "serial": serial,
        "reason": reason,
        "elector": is_elector and not has_left,
        "left": has_left,
        "by": text_id(signer.keyring.peer),
        "issuer": is_issuer,
        "told": entry.name,
        "replicated": bool(others) if confirmed else None,
        "stored_by": [entry.name, *others],
    }
    row |= _left_over(keys, row, [local.id for local in folder.peers()] if replaced else [])
    if as_json:
        print_json(row)
    else:
        _tell_revoked(peer, row, len(electors))
        if subject and not member_only:
            _tell_left_over(keys, row)
        if replaced:
            print(f"{folder.path} has a new issuer.key, and its running peers have new credentials")
    if not others:
        report_single_copy(entry.name, row["id"], confirmed)


def _left_over(keys: KeyMap, row: dict[str, Any], renewed: list[str]) -> dict[str, Any]:
    """Return the keys on the revoked one's host that stay valid, and the peers that have ended."""
    key = row["id"]
    beside = [each for each in keys.host_of(key) if each != key] if key else []
    ended = [each for state in ("alive", "away") for each in keys.resting_on([key], state)]
    return {
        "still_valid": [keys.described(each) for each in beside if keys.is_valid(each)],
        "ended": keys.names({*ended} - {*renewed}) if row["issuer"] else [],
    }


def _tell_left_over(keys: KeyMap, row: dict[str, Any]) -> None:
    host = keys.host_of(row["id"])
    if row["ended"]:
        print(f"that ends the credentials of {', '.join(row['ended'])}, which must join again")
    remedy = f"If that host was stolen, run `mesh revoke {row['id']} --host`"
    if row["still_valid"]:
        named = ", ".join(f"{it['name']} ({it['id'][:ID_SHOWN]}…)" for it in row["still_valid"])
        print(f"these keys were on its host, and stay valid: {named}. {remedy}")
    elif not keys.is_reported(host) and (unplaced := {*keys.unplaced()} - {row["id"]}):
        named = ", ".join(sorted(unplaced))
        print(f"an issuer.key may have been on its host, and stays valid: {named}. {remedy}")
    if keys.root_key(host) == "present":
        print("a root key was on its host. If that host was stolen, run `mesh root rotate`")


def _refuse_costly(entry: Any, statement: bytes, renewed: list[str]) -> None:
    """End the command if a majority depends on the credentials that a revocation would end."""
    why = ask_peer(entry, "revocation", {"statement": statement, "renewed": renewed})["blocked"]
    if why:
        fail(f"nothing was revoked: {why}; {FORCED}", FAILED)


def _keep_majorities(entry: Any, peer: str) -> None:
    """Move a peer's replicas away if a majority depends on them, or end the command."""
    departure = ask_peer(entry, "departure", {"peer": peer, "survey": True})
    if not departure["needed"]:
        return
    if departure["blocked"]:
        fail(f"nothing was revoked: {departure['blocked']}; {FORCED}", FAILED)
    if not evacuated(entry, peer, EVACUATE_S):
        fail(
            f"nothing was revoked: partitions need this peer for their majority, and its replicas "
            f"are still moving away after {EVACUATE_S:g} s; try again, or {FORCED}",
            TIMED_OUT,
        )


def _tell_revoked(peer: str | None, row: dict[str, Any], electors: int) -> None:
    what = f"serial {row['serial']}" if peer is None else f"{peer} ({row['id'][:ID_SHOWN]}…)"
    if row["replicated"]:
        print(
            f"revoked {what}: the revocation is stored by {', '.join(row['stored_by'])}, and "
            "every peer that they reach will know within seconds"
        )
    else:
        print(f"revoked {what} at {row['told']}, but no other member has confirmed the revocation")
    if row["left"]:
        print(f"it was one of {electors} electors, and was removed from their list first")
    if row["elector"]:
        print(
            f"it is still one of {electors} electors, and counts as one of those that may be "
            f"faulty: `mesh electors remove {row['id']}`, or `replace`"
        )
    if row["issuer"]:
        print("it was an issuer, so every credential that it signed is now invalid")
