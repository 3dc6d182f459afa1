"""`mesh revoke NAME --host`: shuts out every key of a host, and keeps the other members in.

    plan --> refuse if anything is missing --> renew --> all members know --> revoke

Only the last step cannot be undone, and every step is safe to repeat.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Any, NoReturn

from mesh.cli.access.key_map import KeyMap, Row
from mesh.cli.access.proclaiming import FORCED, confirmation, electors_known, report_single_copy
from mesh.cli.cluster.electors import take_off
from mesh.cli.terminal.local_peers import ASK_S, ID_SHOWN, ask_peer, running_peers, some_peer
from mesh.cli.terminal.output import FAILED, fail, print_json, say

REISSUE_S = 30.0
ROTATE = "run `mesh root rotate --retire-after 1h`, and then `mesh renew` on every host"
ROOT_ADVICE = {
    "present": f"a root key was on that host, and its thief can appoint issuers: {ROTATE}",
    "earlier": "a root key was once on that host. If it may still have been there, or can be "
    f"recovered from the disk, {ROTATE}",
    "unknown": "that host has never reported its keys, so name its other peers with --also. If "
    f"the root key was there, {ROTATE}",
}


@dataclass(frozen=True)
class HostOptions:
    """The options of the command. `keep` has ids of keys that were not on the host."""

    reason: str
    root_key: Path | None
    force: bool
    keep: list[str]
    dry_run: bool


@dataclass(frozen=True)
class Plan:
    """What shutting some hosts out takes, as ids.

    Attributes:
        keys: All their peers and keys, with each ``issuer.key`` first, which can admit peers.
        signers: Those of them that are issuers.
        renewed: The running peers elsewhere whose credentials they have signed.
        away, gone: The same for peers that are down and expected back, or long forgotten.
        in_doubt: Issuers' keys that may or may not have been there.
    """

    keys: list[str]
    signers: list[str]
    renewed: list[str]
    away: list[str]
    gone: list[str]
    in_doubt: list[str]


def make_plan(known: KeyMap, named: list[str], elsewhere: set[str]) -> Plan:
    """Plan the revocation of the hosts of some keys. Those `elsewhere` were not there."""
    hosts = {key: known.host_of(key) for key in named}
    keys = sorted({key for host in hosts.values() for key in host})
    keys.sort(key=lambda key: not known.is_file(key))
    is_sure = all(known.is_file(key) or known.is_reported(host) for key, host in hosts.items())
    return Plan(
        keys,
        [key for key in keys if key in known.issuers],
        known.resting_on(keys, "alive"),
        known.resting_on(keys, "away"),
        known.resting_on(keys, "gone"),
        [] if is_sure else sorted({*known.unplaced()} - {*keys} - elsewhere),
    )


def revoke_host(folder: Any, names: list[str], options: HostOptions, as_json: bool) -> None:
    """Revoke the hosts of these peers or keys, or end the command and say what is missing."""
    from mesh.storage import authorities

    entry, trust = some_peer(folder)
    known = KeyMap(ask_peer(entry, "keys", None))
    here = authorities.issuers_here(folder)
    plan = make_plan(known, [_id_of(known, name) for name in names], {*options.keep, *here})
    if own := [local.name for local in folder.peers() if local.id in plan.keys]:
        _refuse(f"that is the host of {', '.join(own)}, in {folder.path}: run this on another host")
    issuer = _issuer_here(folder, known) if plan.renewed else None
    has_root = (options.root_key or folder.root_key).exists()
    if missing := _missing(known, plan, entry, issuer, has_root, options.force):
        _refuse("\n  ".join(["this is missing:", *missing]) if len(missing) > 1 else missing[0])
    if plan.signers or options.root_key:
        signer = _current_root(folder, options.root_key, trust)
    else:
        signer = authorities.issuer(folder, trust)
    statements = [signer.revocation(authorities.key_of(it), 0, options.reason) for it in plan.keys]
    if not options.force:
        _keep_majorities(entry, statements, plan.renewed)
    row = _described(folder, entry, known, plan, options)
    confirmed = None
    if not options.dry_run:
        if here & {*plan.keys}:  # This folder has a copy of a stolen key.
            authorities.replace_issuer(folder, signer)
        if failed := _renew(issuer, known, plan, options.force):
            row["renewed"] = known.names({*plan.renewed} - failed)
            row["ended"] = known.names([*plan.away, *plan.gone, *failed])
            if not options.force:
                _refuse(f"{', '.join(known.names(failed))} took no new credential; {FORCED}")
        # They leave by the log first: once cut off, they would count among the faulty ones.
        why_not = {it: take_off(folder, entry, options.root_key, it) for it in row["electors"]}
        row["electors"] = [elector for elector, why in why_not.items() if why]
        for statement in statements:
            ask_peer(entry, "proclaim", {"statement": statement})
        answers = [confirmation(entry, statement) for statement in statements]
        confirmed = answers[-1]
        others = set.intersection(*({*(it or {}).get("confirmed_by", ())} for it in answers))
        row |= {"replicated": bool(others), "stored_by": [entry.name, *sorted(others)]}
    if as_json:
        print_json(row)
    else:
        _tell(row)
    if row["root_key"] in ROOT_ADVICE:
        say(f"warning: {ROOT_ADVICE[row['root_key']]}")
    if not (options.dry_run or row["replicated"]):
        report_single_copy(entry.name, None, confirmed)


def _refuse(why: str) -> NoReturn:
    fail(f"nothing was revoked: {why}", FAILED)


def _id_of(known: KeyMap, text: str) -> str:
    """Return the id behind a name or an id, also of a peer that gossip has forgotten."""
    from protocols.errors import ConfigurationError
    from protocols.identity import peer_of_text, text_id

    found = [row for row in known.peers.values() if row["name"] == text]
    if len(found) > 1:  # Even a revoked one may be meant, if this command is being repeated.
        ids = ", ".join(sorted(f"{row['id']} ({row['state']})" for row in found))
        raise ConfigurationError(f"several peers have been called {text!r}, so pass an id: {ids}")
    try:
        return str(found[0]["id"]) if found else text_id(peer_of_text(text))
    except ValueError:
        names = ", ".join(known.names(known.peers))
        raise ConfigurationError(
            f"no peer is called {text!r}, and it is not an id; the known peers are {names}"
        ) from None


def _issuer_here(folder: Any, known: KeyMap) -> Any:
    """Return a running local peer that can sign credentials, or None."""
    from mesh.storage import authorities

    has_file = any(map(known.is_valid, authorities.issuers_here(folder)))
    for local in running_peers(folder):
        has_key = has_file or known.can_sign(local.id)
        if has_key and local.id in ask_peer(local, "appointments", None)["issuers"]:
            return local
    return None


def _missing(
    known: KeyMap, plan: Plan, entry: Any, issuer: Any, has_root: bool, force: bool
) -> list[str]:
    """Say everything that has to be done first, so that one more attempt is enough."""
    missing = []
    if plan.signers and not has_root:
        missing.append(
            f"revoking the issuers {', '.join(known.names(plan.signers))} needs the root key: pass "
            "its file with --root-key"
        )
    missing += [
        f"the host has never reported its keys, and nobody has reported the issuer's key {key}: "
        f"pass `--also {key}` if it was there, as on the first host, or else `--keep {key}`"
        for key in plan.in_doubt
    ]
    if force:
        return missing
    if plan.renewed and issuer is None:
        missing.append(
            f"{', '.join(known.names(plan.renewed))} must get new credentials, and no running peer "
            f"of this folder is an issuer: run `mesh issuer add {entry.name}` with the root key"
        )
    if plan.away:
        missing.append(
            f"the credentials of {', '.join(known.names(plan.away))} would end, and peers that are "
            f"down cannot be renewed: start them, or revoke them too with --also; {FORCED}"
        )
    return missing


def _current_root(folder: Any, root_key: Path | None, trust: Row) -> Any:
    """Return the root, or end the command before anything is renewed with a key that is none."""
    from mesh.storage import authorities
    from protocols.identity import text_id

    root = authorities.root(folder, root_key)
    if text_id(root.keyring.peer) not in {row["id"] for row in trust["roots"]}:
        _refuse(f"{root_key or folder.root_key} is not a root key of this mesh")
    return root


def _keep_majorities(entry: Any, statements: list[bytes], renewed: list[str]) -> None:
    asked = {"statement": statements[0], "others": statements[1:], "renewed": renewed}
    if needing := ask_peer(entry, "revocation", asked)["partitions"]:
        _refuse(
            f"without that host, {len(needing)} of the partitions would have no majority: start "
            f"the peers that are down, or add a host. {FORCED}, and `mesh recover` then restores "
            "the partitions from the replicas that are left"
        )


def _renew(issuer: Any, known: KeyMap, plan: Plan, force: bool) -> set[str]:
    """Have the peers renewed that rest on the host's keys, and return those that were not."""
    if issuer is None:
        return {*plan.renewed}
    say(f"renewing the credentials of {', '.join(known.names(plan.renewed))}")
    asked = {"peers": plan.renewed, "excused": plan.keys, "timeout_s": REISSUE_S}
    told = ask_peer(issuer, "reissue", asked, REISSUE_S + ASK_S)
    if told["unaware"] and not (told["not_renewed"] or force):
        _refuse(
            f"{', '.join(known.names(told['unaware']))} did not confirm the new credentials within "
            f"{REISSUE_S:g} s, and would expel their bearers: try again; {FORCED}"
        )
    return {*told["not_renewed"]}


def _described(folder: Any, entry: Any, known: KeyMap, plan: Plan, options: HostOptions) -> Row:
    from mesh.storage.authorities import issuers_here

    tokens, unanswered = _tokens_by(folder, plan.signers) if plan.signers else ([], [])
    return {
        "revoked": [known.described(key) for key in plan.keys],
        "renewed": known.names(plan.renewed),
        "ended": known.names([*plan.away, *plan.gone]),
        "tokens": tokens,
        "tokens_unanswered": unanswered,
        "root_key": known.root_key(plan.keys),
        "unplaced": sorted(
            {*known.unplaced()} - {*plan.keys, *options.keep, *issuers_here(folder)}
        ),
        "electors": [elector for elector in electors_known(entry) if elector in plan.keys],
        "reason": options.reason,
        "told": entry.name,
        "replicated": None,
        "stored_by": [],
        "dry_run": options.dry_run,
    }


def _tokens_by(folder: Any, signers: list[str]) -> tuple[list[Row], list[str]]:
    """Return the usable tokens that these keys have signed, and what could not be asked."""
    from mesh.client import Client
    from mesh.local.errors import MeshError

    try:
        with Client(dir=folder.path) as client:
            rows = client.tokens.list()
    except MeshError as error:  # A mesh that is in trouble must still be able to revoke.
        return [], [str(error)]
    usable = [row for row in rows if row["state"] in ("active", "suspended")]
    return [row for row in usable if row["issuer"] in signers], list(rows.unanswered)


def _tell(row: Row) -> None:
    will = "would be" if row["dry_run"] else "were"
    print(f"these keys {will} revoked:")
    for key in row["revoked"]:
        kind = {"issuer": ", a peer and an issuer", "peer": ", a peer"}.get(key["kind"], "")
        print(f"  {key['name']} ({key['id'][:ID_SHOWN]}…){kind}")
    if row["renewed"]:
        print(f"these peers {will} given new credentials: {', '.join(row['renewed'])}")
        print("  the thief may have admitted some of them, so revoke any that you do not know")
    if row["ended"]:
        print(f"these peers {will} not renewed, and must join again: {', '.join(row['ended'])}")
    if row["tokens"]:
        print(f"these tokens {will} ended, so create new ones:")
    for token in row["tokens"]:
        print(f"  {token['name']} ({token['id']})")
    if row["tokens_unanswered"]:
        print(f"more tokens may end; no answer from: {', '.join(row['tokens_unanswered'])}")
    for key in row["unplaced"]:
        print(f"the issuer's key {key} stays valid, and nobody has reported where it lives")
    if row["dry_run"]:
        print("nothing was changed")
        return
    for elector in row["electors"]:
        print(f"one is still an elector: `mesh electors remove {elector}`, or `replace`")
    print(f"the revocations are stored by {', '.join(row['stored_by'])}")
