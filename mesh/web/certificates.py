"""The certificates that this machine knows: its electors', and those that `mesh decide` kept."""

import contextlib
import threading
from collections.abc import Collection
from pathlib import Path
from typing import Any

import msgspec

from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask
from mesh.runtime.local_server.views.certificates import read_decision
from mesh.storage.folder import MeshFolder
from mesh.storage.keys import load_key
from mesh.telemetry.event_text import Names
from protocols.identity import text_id
from protocols.voting.certificate import CertificateRefused

KEPT_LIMIT = 1_000
FILE_LIMIT = 16 * 1024 * 1024
NAME_DIGITS = 16
"""How many hexadecimal digits of a ballot's id are in the name of its certificate's file."""
ASK_S = 0.5


class Certificate(msgspec.Struct):
    """A certificate from a file or a peer. `proven` has its contents once it is verified."""

    name: str
    decided: float
    source: Path | bytes
    ballot: bytes = b""
    proven: dict[str, Any] = {}

    def data(self) -> bytes:
        """Return the certificate's bytes, or no bytes if its file is gone."""
        if isinstance(self.source, bytes):
            return self.source
        with contextlib.suppress(OSError), self.source.open("rb") as file:
            return file.read(FILE_LIMIT)
        return b""


class Certificates:
    """The cache of certificates that all viewers share. Its methods block, so use a thread."""

    def __init__(self, folder: MeshFolder, kept: Path) -> None:
        self._folder = folder
        self._kept = kept
        self._found: dict[str, Certificate] = {}
        self._lock = threading.Lock()

    def newest(self, electors: Collection[str]) -> tuple[list[Certificate], bool]:
        """Return the known certificates, newest first, and whether a local elector answered.

        `electors` has the ids of the peers to ask.
        """
        with self._lock:
            found, is_heard = self._found, False
            for entry in self._folder.peers():
                if entry.id in electors:
                    with contextlib.suppress(NoAnswer, QuestionRefused):
                        self._ask(Path(entry.socket))
                        is_heard = True
            for file in self._kept.glob("*.cert"):
                if file.stem not in found:
                    found[file.stem] = Certificate(file.stem, file.stat().st_mtime, file)
            newest = sorted(found.values(), key=lambda each: -each.decided)[:KEPT_LIMIT]
            self._found = {each.name: each for each in newest}
            return newest, is_heard

    def _ask(self, socket: Path) -> None:
        known = [each.ballot for each in self._found.values()]
        for told in ask(socket, "certificates", {"known": known}, ASK_S):
            name = told["ballot"].hex()[:NAME_DIGITS]
            self._found[name] = Certificate(
                name, told["decided"], told["certificate"], told["ballot"]
            )

    def verified(self, certificate: Certificate, names: Names) -> dict[str, Any]:
        """Verify a certificate with only the public root key, as `mesh verify` does."""
        root = load_key(self._folder.root_public, "root-public")
        try:
            proven = read_decision(certificate.data(), root, lambda peer: names.of(text_id(peer)))
        except CertificateRefused as error:
            return {"valid": False, "reason": str(error)}
        certificate.proven = proven
        return proven
