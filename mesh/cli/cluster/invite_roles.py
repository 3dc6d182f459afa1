"""The options of `mesh invite` that make the newcomer an elector or an issuer."""

import time
from pathlib import Path
from typing import Annotated, Any

import typer

from mesh.cli.terminal.local_peers import ask_peer
from mesh.cli.terminal.output import say

NEWS_S = 3.0
"""How long a peer that has just started may take to hear that it is an issuer."""
LOOK_S = 0.1

ElectorOption = Annotated[
    bool,
    typer.Option(
        "--elector", help="Make the newcomer an elector once it runs. Needs the root key."
    ),
]
IssuerOption = Annotated[
    bool,
    typer.Option(
        "--issuer", help="Let the newcomer invite, renew and revoke peers. Needs the root key."
    ),
]


def requested_appointment(
    folder: Any, elector: bool, issuer: bool, root_key: Path | None, roles: list[str]
) -> dict[str, Any]:
    """Check the options, and return them as arguments of ``appoint``, or nothing without any.

    Raises:
        ConfigurationError: The root key is missing, or is not the current one.
    """
    from mesh.storage.electorate import present_root
    from protocols.credentials import ROLE_NO_REPLICAS

    if not (elector or issuer):
        if root_key is not None:
            raise typer.BadParameter("--root-key is only used with --elector or --issuer")
        return {}
    if issuer and ROLE_NO_REPLICAS in roles:
        raise typer.BadParameter(
            "an issuer could sign itself a credential without limits, so --issuer cannot be "
            "combined with --no-replicas or --skills"
        )
    present_root(folder, root_key)
    path = str(root_key.absolute()) if root_key else ""
    return {"elector": elector, "issuer": issuer, "root_key": path}


def promise(folder: Any, entry: Any, wanted: dict[str, Any], key: str, valid_s: int) -> None:
    """Have the inviting peer appoint whoever uses the invitation with this key."""
    ask_peer(entry, "appoint", wanted | {"invitation": key, "valid_s": valid_s})
    if wanted["issuer"]:
        # Other hosts cannot see a founder's issuer.key, but they do see an appointment.
        ask_peer(entry, "appoint", wanted | {"peer": entry.id, "elector": False})
    offices = " and ".join(f"an {office}" for office in ("elector", "issuer") if wanted[office])
    say(
        f"{entry.name} will make the newcomer {offices}: leave "
        f"{wanted['root_key'] or folder.root_key} in place until the newcomer runs"
    )


def appointed_issuer(folder: Any, name: str | None) -> Any:
    """Return a running local peer that the root has made an issuer: the named one, or any.

    Raises:
        ConfigurationError: There is none.
    """
    from mesh.runtime.process.launcher import running
    from protocols.errors import ConfigurationError

    runs = running(folder)
    entries = [it for it in ([folder.peer(name)] if name else folder.peers()) if it.name in runs]
    until = time.monotonic() + NEWS_S
    while entries and time.monotonic() < until:
        for entry in entries:
            issuers = ask_peer(entry, "trust", None)["issuers"]
            if any(row["id"] == entry.id and not row["revoked"] for row in issuers):
                return entry
        time.sleep(LOOK_S)
    raise ConfigurationError(
        f"no running peer of {folder.path}{f' called {name}' if name else ''} is an issuer, so "
        "none can invite: start the issuer, appoint one with `mesh issuer add PEER --root-key "
        "FILE`, or run `mesh invite` where the mesh was founded"
    )
