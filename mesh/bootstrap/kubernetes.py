"""A bootstrap store in Kubernetes Secrets."""

import re
from pathlib import Path
from typing import Any

import msgspec

from mesh.bootstrap.kubernetes_api import SERVICE_ACCOUNT, Api
from mesh.bootstrap.store import VALUE, Stored
from protocols.errors import ConfigurationError

LABEL = "stigmesh/bootstrap"


class _Answer(msgspec.Struct):
    """The fields that are used of a Secret."""

    metadata: dict[str, Any] = {}
    data: dict[str, bytes] = {}


class SecretStore:
    """A `Store` whose value NAME is the Secret ``PREFIX-NAME`` in the pod's namespace."""

    def __init__(self, prefix: str, account: Path = SERVICE_ACCOUNT) -> None:
        """Raise `ConfigurationError` for an invalid prefix, or outside a pod."""
        if not re.fullmatch(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", prefix):
            raise ConfigurationError(
                f"{prefix!r} cannot start the name of a Secret: use up to 63 lower-case letters, "
                "digits and dashes"
            )
        self._prefix, self._api = prefix, Api(account, ", or give a folder as --store")

    def __str__(self) -> str:
        return f"the Secrets {self._prefix}-*"

    def read(self, name: str) -> Stored | None:
        """See `Store`."""
        answer = self._request("GET", f"/{self._prefix}-{name}", None, "NotFound")
        if answer is None:
            return None
        return Stored(answer.data.get(VALUE, b""), str(answer.metadata.get("resourceVersion")))

    def write(self, name: str, value: bytes, version: str | None) -> bool:
        """See `Store`."""
        secret = f"{self._prefix}-{name}"
        metadata: dict[str, Any] = {"name": secret, "labels": {LABEL: self._prefix}}
        body = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": {VALUE: value}}
        if version is None:
            return self._request("POST", "", body, "AlreadyExists") is not None
        # Unlike PUT, a patch keeps the labels and annotations that an operator has added.
        metadata["resourceVersion"] = version
        return self._request("PATCH", f"/{secret}", body, "Conflict") is not None

    def _request(self, method: str, path: str, body: Any, expected: str) -> _Answer | None:
        """Return the answer, or None if the request failed for the expected reason."""
        return self._api.request(method, f"secrets{path}", _Answer, body, expected)
