"""The admin's work beside its running peer: appointing the other peers, and creating tokens.

Nothing here forces a change. Where a quorum is lost, the commands refuse, and the steps wait until
an operator has recovered the mesh.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from mesh.bootstrap.admin import is_current_root, synchronise
from mesh.bootstrap.commands import run_command
from mesh.bootstrap.record import Host, changing_roster
from mesh.bootstrap.store import NotYet, Store
from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask
from mesh.storage.electorate import DEFAULT_ELECTORS
from mesh.storage.folder import MeshFolder
from mesh.storage.keys import create_key, public_of
from mesh.storage.succession import current_root
from protocols.quorum import quorum

TOKEN_LIFE = "3650d"  # noqa: S105 - a duration


def token_commands(for_workers: bool, for_scaler: bool) -> dict[str, Sequence[str]]:
    """Return the commands that create the wanted tokens, by their names in the store."""
    commands: dict[str, Sequence[str]] = {}
    if for_workers:
        commands["worker-token"] = ("invite", "--workers", "--skills", "*", "--valid", TOKEN_LIFE)
    if for_scaler:
        rights = ("--read-only", "--expires", TOKEN_LIFE)
        commands["scaler-token"] = ("token", "create", "autoscaler", *rights)
    return commands


class Maintenance:
    """Does what an operator with the root key would do after a peer has joined."""

    def __init__(
        self,
        folder: MeshFolder,
        store: Store,
        root_key: Path,
        tokens: Mapping[str, Sequence[str]],
        report: Callable[[str, str], None],
        electors_most: int | None = None,
    ) -> None:
        """Take where to keep a copy of the root key, and what to call with each finished step."""
        self._folder, self._store, self._root_key = folder, store, root_key
        self._tokens, self._report = tokens, report
        self._electors_most = electors_most
        self._unstored: dict[str, dict[str, Any]] = {}
        """New tokens. They are kept so that a failing store does not cost a token per attempt."""

    def run_once(self) -> None:
        """Do whatever is still missing. Raise a `MeshError` if something has to be repeated."""
        names = [entry.name for entry in self._folder.peers()]
        if len(names) != 1:
            raise NotYet(f"{self._folder.path} needs one peer: run `mesh bootstrap prepare` first")
        (name,) = names
        place = self._folder.peer_folder(name)
        if place.may_hold_replicas() or not self._folder.issuer_key.exists():
            raise NotYet(f"{name} is not the admin: use a folder that was prepared with --admin-of")
        record = synchronise(self._folder, self._store, self._root_key)
        self._copy_root_key(record.root_key)
        if place.running_pid() is None:
            raise NotYet(f"{name} is not running")
        hosts = [host for host in record.hosts.values() if not host.is_appointed]
        steps = [partial(self._admit, host, is_admin=host.seed.name == name) for host in hosts]
        steps += [partial(self._publish, *token) for token in self._tokens.items()]
        obstacles = []
        for step in steps:  # A peer that never starts must not hold up the others.
            try:
                step()
            except NotYet as error:
                obstacles.append(str(error))
        if obstacles:
            raise NotYet("; ".join(obstacles))

    def _copy_root_key(self, key: bytes) -> None:
        # If the record is behind, the copy may hold a key that an operator has just rotated there.
        is_recorded = public_of(key) == current_root(self._folder)
        if is_recorded and not is_current_root(self._folder, self._root_key):
            self._root_key.unlink(missing_ok=True)
            create_key(self._root_key, "root-key", key)

    def _admit(self, host: Host, is_admin: bool) -> None:
        """Put a peer in the place of its predecessors, and revoke those."""
        name = host.seed.name
        if not is_admin:
            self._appoint(host)
        for peer in host.replaces:
            reason = "its volume was replaced"
            (row,) = self._as_root("revoke", peer, "--member-only", "--reason", reason)
            if not row["replicated"]:
                # The roster must go on naming the peer, or nobody would repeat a lost revocation.
                raise NotYet(f"no other member has stored the revocation of {peer} yet")
            self._report("revoked", peer)
        with changing_roster(self._store) as roster:
            if roster.hosts.get(name) == host:
                roster.hosts[name] = Host(host.seed, host.issuers, is_appointed=True)
        self._report("appointed", name)

    def _appoint(self, host: Host) -> None:
        peer, name = host.seed.id, host.seed.name
        alive = {row["id"] for row in run_command(self._folder, "peers") if row["state"] == "alive"}
        if peer not in alive:  # It would raise the quorum without being able to vote.
            raise NotYet(f"{name} is not running")
        electors = self._ids("electors")
        lost = [each for each in host.replaces if each in electors]
        has_seat = bool(lost) or self._lacks_electors(len(electors))
        # A proposal would stay open, and unseat a predecessor whose volume comes back.
        if has_seat and len(alive.intersection(electors)) < quorum(len(electors)):
            raise NotYet(
                f"the electors have no quorum to appoint {name}: start them with their volumes, or "
                "run `mesh electors recover` if those are lost"
            )
        if has_seat and peer not in electors:
            self._as_root("electors", *(("replace", lost.pop()) if lost else ("add",)), peer)
        if lost:
            self._as_root("electors", "remove", *lost)
        if peer not in self._ids("issuer"):
            self._as_root("issuer", "add", peer)

    def _lacks_electors(self, count: int) -> bool:
        if self._electors_most is not None:
            return count < self._electors_most
        if count < DEFAULT_ELECTORS:
            return True
        # The votes of a restored mesh wait for as many electors as it had.
        try:
            return ask(Path(self._folder.peers()[0].socket), "restore.electors") is not None
        except (NoAnswer, QuestionRefused) as error:
            raise NotYet(f"the admin's peer has not said if votes lack electors: {error}") from None

    def _ids(self, group: str) -> list[str]:
        return [row["id"] for row in run_command(self._folder, group, "ls")]

    def _as_root(self, *words: str) -> list[dict[str, Any]]:
        return run_command(self._folder, *words, "--root-key", str(self._root_key))

    def _publish(self, name: str, command: Sequence[str]) -> None:
        stored = self._store.read(name)
        if stored is None:
            if name not in self._unstored:
                (self._unstored[name],) = run_command(self._folder, *command)
            if not self._store.write(name, self._unstored[name]["token"].encode(), None):
                raise NotYet(f"somebody else created the {name} at the same time")
            self._report("published", name)
        elif (mine := self._unstored.get(name)) and mine["token"].encode() != stored.value:
            run_command(self._folder, "token", "revoke", mine["id"])
        self._unstored.pop(name, None)
