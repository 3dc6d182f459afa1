"""The commands that manage the electors: electors ls, add, remove, replace, recover."""

import time
from pathlib import Path
from typing import Annotated, Any

import typer

from mesh.cli.terminal.interrupts import on_interrupt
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
from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import FAILED, TIMED_OUT, fail, print_json, print_table

SETTLE_S = 30.0
LOOK_S = 0.1
TAKE_OFF_S = 5.0
"""How long a revocation waits for its elector to leave by the log."""
PROPOSED = (
    "the new list has been proposed and may still be committed: `mesh electors ls` shows the "
    "current electors"
)
EPOCHS_LEFT = 16
"""Epochs between the last that a survivor knows and a recovery: lists that only the lost knew.

More than electors accept between two lists (`may_follow`), which tells the lost of a recovery.
"""
PROBE = "mesh/electors"
"""A key that nobody writes: it is read to see that the new electors settle something."""

RootKey = Annotated[
    Path | None,
    typer.Option(
        "--root-key", metavar="FILE", help="The root key file, if it is not in the mesh folder."
    ),
]
Peers = Annotated[
    list[str], typer.Argument(metavar="PEER...", help="The names or ids of the peers.")
]


def list_electors(at: DirOption = None, as_json: JsonOption = False) -> None:
    """List the current electors, and show how many faulty ones they tolerate.

    Notes:
        --json prints lines of `{"id", "name", "state", "epoch", "height"}`.

        `height` is the length of the electors' log at the peer that was asked.
    """
    folder = open_folder(at)
    entry, _ = some_peer(folder)
    told = ask_peer(entry, "electorate", None)
    members = {row["id"]: row for row in ask_peer(entry, "peers", None)}
    rows = [
        {
            "id": elector,
            "name": members.get(elector, {}).get("name"),
            "state": members.get(elector, {}).get("state", "unknown"),
            "epoch": told["epoch"],
            "height": told["log_height"],
        }
        for elector in told["electors"]
    ]
    if as_json:
        for row in rows:
            print_json(row)
        return
    print_table(
        [{**row, "name": row["name"] or "?", "id": f"{row['id'][:ID_SHOWN]}…"} for row in rows],
        ["name", "id", "state"],
    )
    print(
        f"epoch {told['epoch']}: a quorum is {told['quorum']} of {len(rows)}, and "
        f"f={told['tolerates']} may be faulty; {entry.name} has {told['log_height']} blocks of "
        "their log"
    )


def add(
    peers: Peers, root_key: RootKey = None, at: DirOption = None, as_json: JsonOption = False
) -> None:
    """Make members electors. A quorum of the current electors must commit the change.

    Notes:
        Exits with status 4 if no quorum has committed the change within 30 s.

        --json prints `{"epoch", "electors": [id], "quorum", "tolerates", "added", "removed", "by",
        "before"}`: `before` is the previous number of electors, and `by` is how many of them had to
        agree.
    """
    _change(at, root_key, as_json, added=peers)


def remove(
    peers: Peers, root_key: RootKey = None, at: DirOption = None, as_json: JsonOption = False
) -> None:
    """Remove electors, even lost or revoked ones. This does not remove them from the mesh.

    Notes:
        --json prints the keys of `electors add`.
    """
    _change(at, root_key, as_json, removed=peers)


def replace(
    lost: Annotated[str, typer.Argument(metavar="LOST", help="An elector's name or id.")],
    new: Annotated[str, typer.Argument(metavar="NEW", help="A member's name or id.")],
    root_key: RootKey = None,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Replace a permanently lost elector with another member.

    Notes:
        --json prints the keys of `electors add`.
    """
    _change(at, root_key, as_json, added=[new], removed=[lost])


def recover(
    peers: Peers,
    allow_empty: Annotated[
        bool,
        typer.Option(
            "--allow-empty", help="Give up the strong board if no elector can be reached."
        ),
    ] = False,
    ignore_clocks: Annotated[
        bool,
        typer.Option(
            "--ignore-clocks", help="Go on although clocks differ, so fencing tokens may repeat."
        ),
    ] = False,
    root_key: RootKey = None,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Appoint new electors when so many are permanently lost that there is no quorum.

    Notes:
        --json prints `{"epoch", "electors": [id], "quorum", "tolerates", "height", "lost": [id],
        "before"}`.
    """
    folder = open_folder(at)
    row = recover_electorate(folder, root_key, peers, allow_empty, ignore_clocks)
    if as_json:
        print_json(row)
        return
    print(f"epoch {row['epoch']}: {len(row['electors'])} electors, f={row['tolerates']}")
    if not row["height"]:
        print("no block of the log has survived here, so the strong board starts empty")
        return
    print(
        f"the log continues after block {row['height']}; anything that only the lost electors had "
        "committed is gone"
    )


def _change(
    at: Path | None,
    root_key: Path | None,
    as_json: bool,
    added: list[str] | None = None,
    removed: list[str] | None = None,
) -> None:
    folder = open_folder(at)
    entry, _ = some_peer(folder)
    row = change_electors(folder, entry, root_key, added or [], removed or [])
    folder.enlarging.unlink(missing_ok=True)  # No later start may undo this choice.
    if as_json:
        print_json(row)
        return
    n = len(row["electors"])
    settled = f"approved by {row['by']} of the {row['before']} previous electors"
    print(f"epoch {row['epoch']}: {n} electors, f={row['tolerates']}, {settled}")
    print("`mesh electors ls` shows them")


def change_electors(
    folder: Any, entry: Any, root_key: Path | None, added: list[str], removed: list[str]
) -> dict[str, Any]:
    """Signs the next electorate, has today's settle it, and waits until it has.

    Args:
        folder: where a peer of the mesh runs.
        entry: that peer.
        root_key: the file of the root's key, if it is not in the folder.
        added: names or ids of members.
        removed: names or ids of electors.

    Returns:
        What the verbs print.

    Raises:
        ConfigurationError: the key is not there, or such a list makes no sense.
    """
    from mesh.runtime.process.development_folder import appoints_new_peers
    from mesh.storage.electorate import present_root
    from protocols.errors import ConfigurationError
    from protocols.identity import peer_of_text
    from protocols.voting.electorate import make_bundle

    root = present_root(folder, root_key)
    told = ask_peer(entry, "electorate", None)
    today: list[str] = told["electors"]
    leaving = [_elector_of(entry, today, text) for text in removed]
    coming = [id_of(entry, text, is_live) for text in added]
    already = [text for text, each in zip(added, coming, strict=True) if each in today]
    # A script may still add the peers that `mesh up` now adds by itself.
    if already and (leaving or not appoints_new_peers(folder)):
        raise ConfigurationError(f"{already[0]} is an elector already")
    places = dict(zip(leaving, coming, strict=False))
    # A successor takes the very place of whom it replaces, and the others keep theirs.
    electors = [places.pop(each, each) for each in today if each not in leaving or each in places]
    electors += [each for each in coming if each not in electors]
    if not electors:
        raise ConfigurationError(
            "the last elector cannot be removed, because a mesh needs at least one"
        )
    _check_list(electors)
    epoch = told["epoch"] + 1
    bundle = make_bundle(root, epoch, tuple(map(peer_of_text, electors)))
    ask_peer(entry, "propose-electorate", {"bundle": bundle})
    with on_interrupt(lambda: PROPOSED):
        _await_epoch(entry, epoch, electors, told)
    _await_newcomers(folder, electors)
    return {
        **_summary(epoch, electors),
        "added": coming,
        "removed": leaving,
        "by": told["quorum"],
        "before": len(today),
    }


def recover_electorate(
    folder: Any,
    root_key: Path | None,
    peers: list[str],
    allow_empty: bool = False,
    ignore_clocks: bool = False,
) -> dict[str, Any]:
    """Signs a list that takes over without the electors of today, and waits until it decides.

    Args:
        folder: where a peer runs. The longest log among its electors counts, if it has any.
        root_key: the file of the root's key, if it is not in the folder.
        peers: names or ids of members: all electors from now on.
        allow_empty: whether to give up the log of electors that may only be unreachable.
        ignore_clocks: whether to go on although a new elector's clock is behind another peer's.

    Returns:
        What the verb prints.

    Raises:
        ConfigurationError: the key is not there, a quorum is, a clock is slow, or such a list
            makes no sense.
    """
    from mesh.cli.cluster.recovery_clocks import MARGIN_S, clock_lag_s
    from mesh.storage.electorate import present_root
    from protocols.identity import peer_of_text
    from protocols.voting.electorate import make_recovery

    root = present_root(folder, root_key)
    entry, _, _, electors = _plan_recovery(folder, peers, allow_empty)
    members = [] if ignore_clocks else ask_peer(entry, "peers", None)
    time.sleep(MARGIN_S + clock_lag_s(members, entry.name, electors))
    # An elector may have returned meanwhile.
    entry, last, left, electors = _plan_recovery(folder, peers, allow_empty)
    epoch = last["epoch"] + EPOCHS_LEFT
    named = tuple(map(peer_of_text, electors))
    bundle = make_recovery(root, epoch, named, last["log_height"], last["log_head"])
    ask_peer(entry, "propose-electorate", {"bundle": bundle})
    _await_newcomers(folder, electors)
    return {
        **_summary(epoch, electors),
        "height": last["log_height"],
        "lost": [each for each in last["electors"] if each not in left],
        "before": len(last["electors"]),
    }


def _summary(epoch: int, electors: list[str]) -> dict[str, Any]:
    from protocols.quorum import quorum, tolerated

    return {
        "epoch": epoch,
        "electors": electors,
        "quorum": quorum(len(electors)),
        "tolerates": tolerated(len(electors)),
    }


def _plan_recovery(
    folder: Any, peers: list[str], allow_empty: bool
) -> tuple[Any, dict[str, Any], list[str], list[str]]:
    """Return the peer with the longest log, its ``electorate``, the survivors and the new list."""
    from protocols.errors import ConfigurationError

    told = [(ask_peer(entry, "electorate", None), entry) for entry in running_peers(folder)]
    last, entry = max(
        told, key=lambda it: (it[1].id in it[0]["electors"], it[0]["epoch"], it[0]["log_height"])
    )
    today: list[str] = last["electors"]
    # A peer that has just started has met nobody yet, so the missing ones are dialled.
    missing = [
        row for row in ask_peer(entry, "reach", None, SETTLE_S)["missing"] if row["id"] in today
    ]
    there = {row["id"]: row["name"] for row in ask_peer(entry, "peers", None) if is_live(row)}
    there |= {row["id"]: row["name"] for row in missing if not row["failure"]}
    left = [each for each in today if each in there]
    if len(left) >= last["quorum"]:
        raise ConfigurationError(
            f"recovery is not needed: {len(left)} of the {len(today)} electors are not known to "
            f"be down, and a quorum is {last['quorum']}. Use `mesh electors replace` or `remove`, "
            "which lose no data"
        )
    if entry.id not in today:
        _refuse_needless_loss([there[each] for each in left], [] if allow_empty else missing)
    electors = [id_of(entry, text, is_live) for text in peers]
    _check_list(electors)
    if entry.id not in electors:
        raise ConfigurationError(
            f"include {entry.name} in the new list of electors, because the other new electors "
            "must copy the log from it"
        )
    return entry, last, left, electors


def _refuse_needless_loss(survivors: list[str], missing: list[dict[str, Any]]) -> None:
    """Refuse a recovery at a peer without the log, if an elector may still have it."""
    from protocols.errors import ConfigurationError

    if survivors:
        raise ConfigurationError(
            "no elector runs in this folder, so a recovery here would lose the strong board: run "
            f"this on the host of {' or '.join(survivors)}, which still has it"
        )
    if unsure := [row["name"] or row["id"] for row in missing if row["failure"] != "refused"]:
        raise ConfigurationError(
            f"only the electors have the strong board, and {', '.join(unsure)} may just be cut off "
            "from this host. If all of them are lost for good, pass --allow-empty to go on without "
            "its keys and leases"
        )


def name_anew(folder: Any, entry: Any, root_key: Path) -> bool:
    """Has the present root, which succeeded another, sign the electors of today.

    Args:
        folder: where the root was succeeded.
        entry: a peer that runs there.
        root_key: the file of the present root's key.

    Returns:
        Whether they have settled it. Where they have not soon, they are the electors none the
        less, and named by the former root until they do or are changed.
    """
    from mesh.storage.electorate import present_root
    from protocols.identity import peer_of_text
    from protocols.voting.electorate import make_bundle

    if ask_peer(entry, "status", None)["electorate"] is None:
        return False
    told = ask_peer(entry, "electorate", None)
    epoch, electors = told["epoch"] + 1, tuple(map(peer_of_text, told["electors"]))
    bundle = make_bundle(present_root(folder, root_key), epoch, electors)
    ask_peer(entry, "propose-electorate", {"bundle": bundle})
    return bool(_is_epoch(entry, epoch)["epoch"] >= epoch)


def _is_epoch(entry: Any, epoch: int, timeout_s: float = TAKE_OFF_S) -> Any:
    """What a peer says of the electors, once an epoch has begun, or after a while."""
    until = time.monotonic() + timeout_s
    while True:
        told = ask_peer(entry, "electorate", None)
        if told["epoch"] >= epoch or time.monotonic() > until:
            return told
        time.sleep(LOOK_S)


def take_off(
    folder: Any, entry: Any, root_key: Path | None, elector: str, timeout_s: float = TAKE_OFF_S
) -> str:
    """Takes an elector off the list before it is revoked, where the others can at once.

    Args:
        folder: where a peer of the mesh runs.
        entry: that peer.
        root_key: the file of the root's key, if it is not in the folder.
        elector: its id.
        timeout_s: how long the electors have to commit the change.

    Returns:
        Why it is still an elector and what to try, or "" if it is one no more.
    """
    from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask
    from mesh.local.wording.drain_warnings import THERE
    from mesh.storage.electorate import present_root
    from protocols.errors import ConfigurationError
    from protocols.identity import peer_of_text
    from protocols.voting.electorate import make_bundle

    try:
        root = present_root(folder, root_key)
    except ConfigurationError as error:
        return f"that needs the root key (--root-key): {error}"
    # An earlier command's proposal may be committed at any moment, here or further down.
    told = ask_peer(entry, "electorate", None)
    if elector not in told["electors"]:
        return ""
    states = {row["id"]: row["state"] for row in ask_peer(entry, "peers", None)}
    others = [each for each in told["electors"] if each != elector]
    if not others:
        return "a mesh needs at least one. Add another with `mesh electors add PEER` first"
    if (running := sum(states.get(each) in THERE for each in others)) < told["quorum"]:
        return (
            f"that takes {told['quorum']} votes, and the other running electors have {running}. "
            f"Start any that are down, or run `mesh electors remove {elector}`, which counts its "
            "own vote too, and then repeat this command"
        )
    epoch = told["epoch"] + 1
    bundle = make_bundle(root, epoch, tuple(map(peer_of_text, others)))
    try:
        ask(Path(entry.socket), "propose-electorate", {"bundle": bundle}, timeout_s=ASK_S)
    except (NoAnswer, QuestionRefused) as error:
        if elector in ask_peer(entry, "electorate", None)["electors"]:
            fail(f"{entry.name}: {error}", FAILED)
    if elector in _is_epoch(entry, epoch, timeout_s)["electors"]:
        return f"they did not commit the change within {timeout_s:g} s; {PROPOSED}"
    return ""


def _check_list(electors: list[str]) -> None:
    from protocols.errors import ConfigurationError
    from protocols.voting.electorate import ELECTORS_LIMIT

    if len(set(electors)) != len(electors):
        raise ConfigurationError("each elector can be named once only")
    if len(electors) > ELECTORS_LIMIT:
        raise ConfigurationError(f"a mesh can have at most {ELECTORS_LIMIT} electors")


def _elector_of(entry: Any, today: list[str], text: str) -> str:
    """An elector by its name or id; one that gossip has forgotten has only its id."""
    from protocols.errors import ConfigurationError

    found = text if text in today else id_of(entry, text, lambda row: row["id"] in today)
    if found not in today:
        raise ConfigurationError(f"{text} is not an elector: `mesh electors ls` lists the electors")
    return found


def _await_epoch(entry: Any, epoch: int, electors: list[str], before: dict[str, Any]) -> None:
    from protocols.errors import ConfigurationError

    until = time.monotonic() + SETTLE_S
    while time.monotonic() < until:
        told = ask_peer(entry, "electorate", None)
        if told["epoch"] >= epoch:
            if told["epoch"] == epoch and told["electors"] != electors:
                raise ConfigurationError(
                    f"another list of electors was committed first for epoch {epoch}: check `mesh "
                    "electors ls`, then repeat your change if it is still needed"
                )
            return
        time.sleep(LOOK_S)
    fail(
        f"{before['quorum']} of the {len(before['electors'])} electors must agree, but did not "
        f"within {SETTLE_S:.0f} s: `mesh peers` shows which are alive. The change may still be "
        "committed once enough of them are; until then the electors stay the same",
        TIMED_OUT,
    )


def _await_newcomers(folder: Any, electors: list[str]) -> None:
    """Waits until a quorum of the new list settles something: then it has the whole log."""
    from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask

    asking = [entry for entry in running_peers(folder) if entry.id in electors]
    if not asking:
        return  # its electors are on other hosts, and get there by themselves
    read = {"actions": [{"do": "transact", "reads": [PROBE]}]}
    until, error = time.monotonic() + SETTLE_S, ""
    while time.monotonic() < until:
        for entry in asking:  # one that is new itself has to get the log first
            try:
                ask(Path(entry.socket), "strong", read, timeout_s=SETTLE_S)
                return
            except (NoAnswer, QuestionRefused) as refusal:
                error = str(refusal)
        time.sleep(LOOK_S)
    fail(
        f"the change is committed, but the new electors do not have the whole log yet: {error}; "
        "keep the previous electors running until `mesh board strong get` answers",
        TIMED_OUT,
    )
