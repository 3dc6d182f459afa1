"""The commands that manage credentials: revoke, renew, issuer and root."""

import time
from pathlib import Path
from typing import Annotated, Any

import typer

from mesh.cli.cluster.drain_and_remove import evacuated
from mesh.cli.cluster.electors import name_anew, take_off
from mesh.cli.terminal.hosting_limits import (
    ActorTypesOption,
    SkillsOption,
    SubscriptionsOption,
    limit_words,
    requested_limit,
)
from mesh.cli.terminal.local_peers import (
    ASK_S,
    ID_SHOWN,
    ask_peer,
    id_of,
    is_live,
    open_folder,
    running_peers,
    some_peer,
)
from mesh.cli.terminal.options import (
    DirOption,
    JsonOption,
    NoReplicasOption,
    RoleOption,
    parse_seconds,
    roles_to_grant,
)
from mesh.cli.terminal.output import FAILED, TIMED_OUT, fail, print_json, print_table, say

RETIRE_AFTER = "30d"
PeerOrId = Annotated[
    str | None, typer.Argument(metavar="PEER", help="A peer's name or id, or an issuer's id.")
]
RENEW_S = 60.0
FORCED = "--force revokes it anyway"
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
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Revoke a peer or an issuer permanently.

    Its connections are closed immediately, and every peer is notified. The command waits a few
    seconds for another member to store the revocation, and warns if none has.

    Notes:
        Without --force, the status is 1 if a partition would lose its majority.

        A new peer that takes the name of a lost one is a different member, and `--to NAME` means
        the live peer. To revoke the lost peer, give its id, which `mesh doctor` shows.

        If you revoke the issuer key of the folder in which you run the command, that key is
        replaced, and the folder's running peers get new credentials first. `mesh up` does not start
        a revoked peer, and `mesh remove` takes such a peer out of its folder.

        --json prints `{"id", "serial", "reason", "elector", "left", "by", "issuer", "told",
        "replicated", "stored_by"}`.

        `left` is true if the peer was first removed from the electors, and `elector` is true if it
        is still one. `stored_by` names the peers that are known to have it. `replicated` is false
        if that is only the peer `told`, and null if that peer could not ask the others. In both
        cases there is a warning on stderr, and the status is still 0.
    """
    from mesh.storage import authorities
    from protocols.identity import peer_of_text, text_id

    if (peer is None) == (serial is None):
        raise typer.BadParameter("name a PEER, or a credential by --serial")
    if member_only and peer is None:
        raise typer.BadParameter("--member-only needs a PEER")
    folder = open_folder(at)
    entry, told = some_peer(folder, avoid=peer)
    subject = peer_of_text(id_of(entry, peer, local=folder.peers())) if peer is not None else b""
    issuers = {issuer["id"] for issuer in told["issuers"]} | authorities.issuers_here(folder)
    is_issuer = bool(subject) and text_id(subject) in issuers and not member_only
    if is_issuer or (root_key is not None and not member_only):
        signer = authorities.root(folder, root_key)
    else:
        signer = authorities.issuer(folder, told)
    statement = signer.revocation(subject, serial or 0, reason)
    replaced = is_issuer and text_id(subject) in authorities.issuers_here(folder)
    if not force:
        if is_issuer or serial:
            renewed = [local.id for local in folder.peers()] if replaced else []
            _refuse_costly(entry, statement, renewed)
        if subject:
            _keep_majorities(entry, text_id(subject))
    electors = _electors_known(entry)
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
    confirmation = None if is_own else _confirmation(entry, statement)
    others = confirmation["confirmed_by"] if confirmation else []
    row = {
        "id": text_id(subject) if subject else None,
        "serial": serial,
        "reason": reason,
        "elector": is_elector and not has_left,
        "left": has_left,
        "by": text_id(signer.keyring.peer),
        "issuer": is_issuer,
        "told": entry.name,
        "replicated": bool(others) if confirmation else None,
        "stored_by": [entry.name, *others],
    }
    if as_json:
        print_json(row)
    else:
        _tell_revoked(peer, row, len(electors))
        if replaced:
            print(f"{folder.path} has a new issuer.key, and its running peers have new credentials")
    if not others:
        say(_single_copy_warning(entry.name, row["id"], confirmation))


def _confirmation(entry: Any, statement: bytes) -> dict[str, Any] | None:
    """Ask which other members have stored a revocation. Return None if the peer cannot say.

    That is no failure, because the revocation is in force. The peer may be of an earlier release,
    or may be stopping because the revocation has ended its own credential.
    """
    from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask

    try:
        told: dict[str, Any] = ask(
            Path(entry.socket), "revocation.confirm", {"statement": statement}, timeout_s=ASK_S
        )
    except (NoAnswer, QuestionRefused):
        return None
    return told


def _single_copy_warning(name: str, subject: str | None, told: dict[str, Any] | None) -> str:
    """Say that no other member has confirmed a revocation, and what to do about it."""
    repeat = "repeat this command" + (f" with the id {subject}" if subject else "")
    if told is None:
        remedy = f"{name} could not ask the other members, so {repeat} on another member's host"
    elif told["alone"]:
        remedy = (
            f"{name} knows no other member: add one (`mesh up -n`, `mesh invite`), or {repeat} "
            "if you ever put back an older copy of its folder"
        )
    else:
        remedy = (
            f"Keep {name} running, start or reconnect another member (`mesh peers` lists them), "
            f"and {repeat} until this warning is gone"
        )
    return (
        f"warning: only {name} is known to have stored the revocation. If its disk is lost before "
        f"another member has it, the revocation is lost too. {remedy}"
    )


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


def renew(
    peers: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[PEER]...", help="The local peers to renew. Defaults to all that are running."
        ),
    ] = None,
    roles: RoleOption = None,
    no_replicas: NoReplicasOption = False,
    skills: SkillsOption = None,
    actor_types: ActorTypesOption = None,
    subscriptions: SubscriptionsOption = None,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Renew the credentials of running local peers now, from any issuer that is up.

    With --role, the peers also get that role, signed with the issuer's key in this folder. With
    --no-replicas, which needs that key too, their replicas are first moved to other peers.
    --skills does the same, and sets or replaces their hosting limit.

    Notes:
        Exits with status 1 if no issuer is running, no issuer grants the requested role, or the
        replicas cannot move within 30 s.

        --json prints lines of `{"name", "serial", "ends", "by", "roles", "hosting_limit"}`.
    """
    from protocols.credentials import ROLE_NO_REPLICAS

    limit = requested_limit(skills, actor_types, subscriptions)
    roles = roles_to_grant(roles, no_replicas or bool(limit))
    wanted = {"roles": roles} | ({"hosting_limit": limit} if limit else {})
    if ROLE_NO_REPLICAS in roles and not peers:
        raise typer.BadParameter("name each PEER that is to lose the right to hold replicas")
    folder = open_folder(at)
    entries = [folder.peer(name) for name in peers] if peers else running_peers(folder)
    for entry in entries:
        told = ask_peer(entry, "renew", wanted if roles else None, RENEW_S)
        row = {"name": entry.name, **told}
        if as_json:
            print_json(row)
        else:
            has = ", ".join(told["roles"])
            if told.get("hosting_limit"):
                has += f"; {limit_words(told['hosting_limit'])}"
            print(f"{entry.name}: until {day(told['ends'])}, by {told['by'][:ID_SHOWN]}…, {has}")


def add_issuer(
    peer: Annotated[str, typer.Argument(metavar="PEER", help="A member's name or id.")],
    root_key: Annotated[
        Path | None,
        typer.Option(
            "--root-key", metavar="FILE", help="The root key file, if it is not in the mesh folder."
        ),
    ] = None,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Make a peer an issuer, so that it can renew, invite and revoke peers with its own key.

    Notes:
        --json prints `{"id", "ends", "told"}`.
    """
    from mesh.storage import authorities
    from protocols.identity import peer_of_text

    folder = open_folder(at)
    entry, _ = some_peer(folder)
    found = id_of(entry, peer, is_live)
    status = ask_peer(entry, "status", None)
    if any(row["id"] == found and row.get("hosting_limit") for row in (status, *status["members"])):
        fail(
            f"{peer} has a hosting limit, and as an issuer it could sign itself a credential "
            "without one: appoint another peer",
            FAILED,
        )
    statement, ends = authorities.root(folder, root_key).naming(peer_of_text(found))
    ask_peer(entry, "proclaim", {"statement": statement})
    if as_json:
        print_json({"id": found, "ends": ends, "told": entry.name})
    else:
        print(f"{peer} ({found[:ID_SHOWN]}…) is an issuer until {day(ends)}")


def list_issuers(at: DirOption = None, as_json: JsonOption = False) -> None:
    """List the issuers, including revoked ones, and the root keys.

    Notes:
        --json prints lines of `{"id", "name", "ends", "state"}`.

        `state` is issuer, retired (revoked as a member only), revoked or root.
    """
    folder = open_folder(at)
    entry, told = some_peer(folder)
    names = {row["id"]: row["name"] for row in ask_peer(entry, "peers", None)}
    serving = _serving_issuers(told)
    rows = [
        {
            "id": issuer["id"],
            "name": names.get(issuer["id"]),
            "ends": issuer["ends"],
            "state": "revoked"
            if issuer["revoked"]
            else "issuer"
            if issuer["id"] in serving
            else "retired",
        }
        for issuer in told["issuers"]
    ]
    known = {row["id"] for row in rows}
    from mesh.storage import authorities

    revoked = {row["id"] for row in told["revocations"]}
    for here in sorted(authorities.issuers_here(folder) - known):
        state = "revoked" if here in revoked else "issuer"
        rows.append({"id": here, "name": "issuer.key", "ends": None, "state": state})
    rows += [
        {"id": root["id"], "name": None, "ends": root["retires"], "state": "root"}
        for root in told["roots"]
    ]
    if as_json:
        for row in rows:
            print_json(row)
        return
    shown = [
        {**row, "name": row["name"] or "", "ends": day(row["ends"]) if row["ends"] else ""}
        for row in rows
    ]
    print_table(shown, ["id", "name", "ends", "state"])


def _electors_known(entry: Any) -> list[str]:
    """Who decides, as far as a peer knows; to revoke must not fail because it does not yet."""
    from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask

    try:
        told: dict[str, Any] = ask(Path(entry.socket), "electorate", timeout_s=ASK_S)
    except (NoAnswer, QuestionRefused):
        return []
    electors: list[str] = told["electors"]
    return electors


def day(wall_s: int) -> str:
    """A time as people write it."""
    return time.strftime("%Y-%m-%d %H:%M", time.localtime(wall_s))


def rotate(
    retire_after: Annotated[
        str,
        typer.Option(
            "--retire-after", metavar="TIME", help="How long the old root key remains valid."
        ),
    ] = RETIRE_AFTER,
    root_key: Annotated[
        Path | None,
        typer.Option(
            "--root-key", metavar="FILE", help="The root key file, if it is not in the mesh folder."
        ),
    ] = None,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Replace the root key. The old key signs the new one, and expires after a grace period.

    Notes:
        The new root key reappoints all issuers that are still members. It reappoints the first
        host's `issuer.key` only if you rotate on that host.

        The electors must also commit their list under the new key. If too few of them are running,
        the command says so, and the next change of the electors completes the rotation.

        --json prints `{"root", "predecessor", "retires", "issuers": [id], "renewed": [peer],
        "old_key", "told", "electors_named_anew"}`.

        `electors_named_anew` is false if the current electors have not yet committed their list
        under the new root.
    """
    from mesh.storage import authorities, succession
    from protocols.errors import ConfigurationError
    from protocols.identity import text_id
    from protocols.wire import encode

    wait_s = int(parse_seconds(retire_after))
    folder = open_folder(at)
    entry, told = some_peer(folder)
    old = authorities.root(folder, root_key)
    place = root_key or folder.root_key
    if not folder.issuer_key.exists() and not {each.id for each in folder.peers()} & set(
        _serving_issuers(told)
    ):
        raise ConfigurationError(
            f"no peer of {folder.path} is an issuer, and the new root needs one: run `mesh issuer "
            f"add {entry.name}` first, or rotate the key on an issuer's host"
        )
    new_seed = succession.next_root(place)
    new = authorities.of_root(folder, new_seed)
    _refuse_unfit(told, text_id(old.keyring.peer), text_id(new.keyring.peer), place)
    said = succession.succession(
        old.mesh, succession.seed_of(place), new_seed, int(time.time()) + wait_s
    )
    ask_peer(entry, "proclaim", {"statement": encode(said)})
    told = ask_peer(entry, "trust", None)
    succession.keep(folder, told["successions"])
    named = _name_issuers(folder, entry, told, new)
    aside = succession.put_in_place(folder, place)
    renewed = _renew_all(folder)
    retires = next(
        row["retires"] for row in told["roots"] if row["id"] == text_id(old.keyring.peer)
    )
    row = {
        "root": text_id(new.keyring.peer),
        "predecessor": text_id(old.keyring.peer),
        "retires": retires,
        "issuers": named,
        "renewed": renewed,
        "electors_named_anew": name_anew(folder, entry, place),
        "old_key": str(aside),
        "told": entry.name,
    }
    if as_json:
        print_json(row)
    else:
        _tell(row, place)


def _renew_all(folder: Any) -> list[str]:
    """Has the peers that run here get new credentials; their names."""
    renewed = []
    for local in running_peers(folder):
        ask_peer(local, "renew", None, RENEW_S)
        renewed.append(local.name)
    return renewed


def _serving_issuers(told: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """Return the appointed issuers that are revoked neither as issuers nor as members, by id."""
    gone = {row["id"] for row in told["revocations"]}
    return {it["id"]: it for it in told["issuers"] if not it["revoked"] and it["id"] not in gone}


def _name_issuers(folder: Any, entry: Any, told: dict[str, Any], new: Any) -> list[str]:
    """Has the new root name whoever may sign credentials; the ids of those that were named."""
    from mesh.storage import authorities

    if folder.issuer_key.exists():
        authorities.reissue(folder, new)
    named = _serving_issuers(told).values()
    for row in named:
        statement, _ = new.naming(authorities.key_of(row["id"]), row["ends"])
        ask_peer(entry, "proclaim", {"statement": statement})
    return [row["id"] for row in named]


def _refuse_unfit(told: dict[str, Any], old: str, new: str, place: Path) -> None:
    from protocols.credentials import SUCCESSIONS_LIMIT
    from protocols.errors import ConfigurationError

    roots = told["roots"]
    present = roots[-1]["id"]
    if present == new:
        return  # an interrupted run came so far
    if present != old:
        raise ConfigurationError(
            f"{place} is not the current root key. According to the chain of {len(roots)} roots, "
            f"the current one is {present}; pass its file with --root-key"
        )
    if len(roots) > SUCCESSIONS_LIMIT:
        raise ConfigurationError(
            f"the root key has been replaced {SUCCESSIONS_LIMIT} times, which is the most that a "
            "credential can record: create a new mesh, and let the peers join it"
        )


def _tell(row: dict[str, Any], place: Path) -> None:
    print(f"the mesh's root is now {row['root'][:ID_SHOWN]}…, and its key is in {place}")
    print(
        f"the old root {row['predecessor'][:ID_SHOWN]}… stays valid until {day(row['retires'])}; "
        f"its key is in {row['old_key']}: keep it safe until then, and destroy it afterwards"
    )
    count = len(row["issuers"])
    issuers = f", and {count} previously appointed issuer{'s'[: count > 1]}" if count else ""
    print(f"reappointed by the new root: the issuer of this folder{issuers}")
    if row["electors_named_anew"]:
        print("the electors are unchanged, and the new root has signed their list")
    else:
        print("the electors have not yet committed the list signed by the new root. Until they do,")
        print("or `mesh electors` changes the list, anyone with the old key can appoint others")
    print(f"new credentials: {', '.join(row['renewed'])}; peers elsewhere renew by themselves")
