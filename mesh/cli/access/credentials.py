"""The commands that manage credentials: renew, issuer and root."""

import time
from pathlib import Path
from typing import Annotated, Any

import typer

from mesh.cli.access.key_map import KeyMap
from mesh.cli.cluster.electors import name_anew
from mesh.cli.terminal.hosting_limits import (
    ActorTypesOption,
    SkillsOption,
    SubscriptionsOption,
    limit_words,
    requested_limit,
)
from mesh.cli.terminal.local_peers import (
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
from mesh.cli.terminal.output import FAILED, fail, print_json, print_table

RETIRE_AFTER = "30d"
RENEW_S = 60.0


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
    """List the issuers' keys and where they live, including revoked ones, and the root keys.

    Notes:
        --json prints lines of `{"id", "name", "ends", "state", "host", "address"}`.

        `host` names the peers in whose mesh folder the key was last reported, and `address` is that
        of one of them. They are empty and null if that is not known.

        `state` is issuer, retired (revoked as a member only), revoked or root.
    """
    folder = open_folder(at)
    entry, told = some_peer(folder)
    keys = KeyMap.of(entry)
    names = {
        row["id"]: row["name"] for row in (*keys.peers.values(), *ask_peer(entry, "peers", None))
    }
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
    here = authorities.issuers_here(folder)
    for key in sorted({*here, *keys.issuers} - known):
        is_revoked = keys.issuers[key]["revoked"] if key in keys.issuers else key in revoked
        ends = keys.issuers.get(key, {}).get("ends")
        state = "revoked" if is_revoked else "issuer"
        is_file = key in here or (keys.holders(key) and not is_revoked)
        rows.append(
            {"id": key, "name": "issuer.key" if is_file else None, "ends": ends, "state": state}
        )
    rows = [row | keys.where(row["id"]) for row in rows]
    for row in rows:
        if row["id"] in here and not row["host"]:
            row["host"] = [local.name for local in folder.peers()]
    for root in told["roots"]:
        place = keys.where_root(was_rotated=root["id"] != folder.read().mesh)
        place = place if root["retires"] is None else {"host": [], "address": None}
        rows.append(
            {"id": root["id"], "name": None, "ends": root["retires"], "state": "root"} | place
        )
    if as_json:
        for row in rows:
            print_json(row)
        return
    shown = [
        {**row, "ends": day(row["ends"]) if row["ends"] else "", "host": " ".join(row["host"])}
        for row in rows
    ]
    print_table(shown, ["id", "name", "ends", "state", "host", "address"])


def day(wall_s: int) -> str:
    """Format a time for people."""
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
