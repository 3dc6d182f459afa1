"""The commands with which containers set up a mesh: bootstrap prepare, maintain and roll."""

import itertools
import math
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, TypeVar

import typer

from mesh.cli.cluster.backup_sources import FromMeshOption, IdentityOption
from mesh.cli.cluster.hosts import NameOption, NewDirOption, host_name, new_folder
from mesh.cli.cluster.settings import founding_settings
from mesh.cli.terminal.options import (
    ElectorsOption,
    JsonOption,
    PartitionsOption,
    ReplicasOption,
    addresses_of,
    duration_option,
)
from mesh.cli.terminal.output import TIMED_OUT, fail, print_json, say

if TYPE_CHECKING:
    from mesh.bootstrap.store import Store

KUBERNETES = "kubernetes:"
FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.5, 10.0

Result = TypeVar("Result")
StoreOption = Annotated[
    str,
    typer.Option(
        "--store",
        metavar="STORE",
        help="Where the mesh is recorded: a shared folder, or kubernetes:PREFIX for Secrets.",
    ),
]


def prepare(
    store: StoreOption,
    name: NameOption = None,
    door: Annotated[
        str,
        typer.Option(
            "--door", metavar="HOST:PORT", help="The stable address of this peer's handshake port."
        ),
    ] = "",
    no_replicas: Annotated[
        bool,
        typer.Option("--no-replicas", help="Prepare a short-lived peer, which needs no --door."),
    ] = False,
    founder: Annotated[
        str, typer.Option("--founder", metavar="NAME", help="The peer that may create the mesh.")
    ] = "",
    admin_of: Annotated[
        int | None,
        typer.Option(
            "--admin-of",
            metavar="N",
            min=1,
            help="Prepare the admin, which keeps the root key and holds no replicas. A new mesh is "
            "founded only when N other peers have reported an empty folder.",
        ),
    ] = None,
    zone: Annotated[
        str, typer.Option("--zone", metavar="NAME", help="Give the peer the label zone=NAME.")
    ] = "",
    partitions: PartitionsOption = None,
    replicas: ReplicasOption = None,
    restore: Annotated[
        str,
        typer.Option(
            "--restore",
            metavar="SOURCE",
            help="Create the mesh from this backup, with work paused.",
        ),
    ] = "",
    identity: IdentityOption = None,
    from_mesh: FromMeshOption = "",
    timeout: Annotated[
        float | None, duration_option("--timeout", "How long to wait. Defaults to no limit.")
    ] = None,
    at: NewDirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Found the mesh or join it, whichever is needed. Run it before every `mesh serve`.

    Notes:
        --json prints `{"outcome", "mesh", "name", "id"}`.

        `outcome` is founded, joined or unchanged.
    """
    from mesh.bootstrap import preparation
    from mesh.bootstrap.store import NotYet
    from mesh.local.ipc.discovery import BY_OPTION, set_by
    from mesh.local.options import labels
    from mesh.storage.folder import MeshFolder

    folder, peer = MeshFolder(new_folder(at)), host_name() if name is None else name
    folder.peer_folder(peer)  # This checks the name.
    if no_replicas == bool(door) or (no_replicas and peer == founder):
        raise typer.BadParameter("give either --door or, except for the founder, --no-replicas")
    if admin_of and (no_replicas or peer == founder):
        raise typer.BadParameter("the admin needs --door, and cannot be the founder")
    try:
        zones = labels([f"zone={zone}"]) if zone else None
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="--zone") from None
    sizes = founding_settings(partitions, replicas)
    title = store.removeprefix(KUBERNETES) if store.startswith(KUBERNETES) else "mesh"
    numbers = f"--partitions={sizes.partitions}", f"--replicas={sizes.replicas}"
    founding: tuple[str, ...] = ("init", "--mesh", title, *numbers)
    if restore:
        keys = [f"--identity={file}" for file in identity or []]
        founding = ("restore", restore, "--paused", f"--from-mesh={from_mesh}", *keys)
    plan = preparation.Plan(
        peer,
        addresses_of([door], "--door")[0] if door else "",
        founding if peer == founder else (),
        admin_of or 0,
    )
    opened = _open(store)
    outcome = _retry(lambda: preparation.prepare(folder, opened, plan, say), NotYet, timeout)
    entry, mesh = folder.update_peer(peer, **set_by(BY_OPTION, labels=zones)), folder.read().mesh
    if as_json:
        print_json({"outcome": outcome, "mesh": mesh, "name": peer, "id": entry.id})
    else:
        print(f"{outcome}: {folder.path} holds the peer {peer!r} of the mesh {mesh}")


def maintain(
    store: StoreOption,
    root_key: Annotated[
        Path,
        typer.Option(
            "--root-key-copy",
            metavar="FILE",
            help="Where to keep a copy of the root key, preferably on a file system in memory.",
        ),
    ],
    worker_token: Annotated[
        bool, typer.Option("--worker-token", help="Keep a token for workers in the store.")
    ] = False,
    scaler_token: Annotated[
        bool,
        typer.Option("--scaler-token", help="Keep a read-only token for an autoscaler there."),
    ] = False,
    electors: ElectorsOption = None,
    at: NewDirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Make new peers electors and issuers, and revoke the peers that they replace.

    It runs beside the admin's peer until it is stopped, and creates tokens that are missing.

    Notes:
        A new peer becomes an elector only if there are fewer than --electors, or if it replaces
        one. No elector is removed for that. Without --electors, a restored mesh gets as many as it
        had.

        It repeats a revocation until another member has stored it.

        --json prints a line for each step: `{"done", "subject"}`.

        `done` is appointed, revoked or published.
    """
    import signal

    from mesh.bootstrap.maintenance import Maintenance, token_commands
    from mesh.storage.folder import MeshFolder
    from protocols.errors import MeshError

    def report(done: str, subject: str) -> None:
        if as_json:
            print_json({"done": done, "subject": subject})
        else:
            print(done, subject, flush=True)

    tokens = token_commands(worker_token, scaler_token)
    maintenance = Maintenance(
        MeshFolder(new_folder(at)), _open(store), root_key, tokens, report, electors
    )
    signal.signal(signal.SIGTERM, _stop)
    while True:
        # No failure ends it, because a pod with a failing container counts as not ready.
        _retry(maintenance.run_once, MeshError, None)
        time.sleep(LONGEST_PAUSE_S)


def roll(
    name: Annotated[str, typer.Argument(metavar="STATEFULSET", help="The peers' StatefulSet.")],
    ready_file: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Create this file once all pods are updated and ready."),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Replace outdated pods of peers on Kubernetes, each only while all the others are ready.

    It runs in a pod of the same namespace until it is stopped.

    Notes:
        --json prints a line for each pod that it stops: `{"done", "subject"}`.
    """
    import signal

    from mesh.bootstrap.kubernetes_api import Api
    from mesh.bootstrap.rollout import Rollout
    from mesh.bootstrap.store import NotYet

    rollout = Rollout(Api(), name)
    signal.signal(signal.SIGTERM, _stop)
    for look in itertools.count():
        pod = _retry(lambda: rollout.step(time.monotonic()), NotYet, None)
        if pod and as_json:
            print_json({"done": "stopped", "subject": pod})
        elif pod:
            print("stopped", pod, flush=True)
        elif ready_file and look:  # Helm may change the StatefulSet just after the first look.
            try:
                ready_file.touch()
            except OSError as error:
                fail(f"cannot create {ready_file}: {error.strerror}; choose another --ready-file")
        time.sleep(LONGEST_PAUSE_S)


def _stop(*_: object) -> None:
    raise SystemExit(0)


def _open(store: str) -> "Store":
    from mesh.bootstrap.kubernetes import SecretStore
    from mesh.bootstrap.store import FolderStore

    if store.startswith(KUBERNETES):
        return SecretStore(store.removeprefix(KUBERNETES))
    return FolderStore(Path(store))


def _retry(step: Callable[[], Result], passing: type[Exception], timeout_s: float | None) -> Result:
    """Repeat a step until it succeeds, and print each new reason why it has not."""
    import random

    ends = time.monotonic() + (math.inf if timeout_s is None else timeout_s)
    pause_s, reason = FIRST_PAUSE_S, ""
    while True:
        try:
            return step()
        except passing as error:
            if time.monotonic() >= ends:
                fail(f"timed out: {error}", TIMED_OUT)
            if str(error) != reason:
                reason = str(error)
                say(f"waiting: {reason}")
        time.sleep(max(0, min(pause_s * random.uniform(0.5, 1), ends - time.monotonic())))
        pause_s = min(1.5 * pause_s, LONGEST_PAUSE_S)
