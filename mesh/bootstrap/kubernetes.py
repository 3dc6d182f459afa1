"""A bootstrap store in Kubernetes Secrets, reached with the pod's service account.

It needs three requests, which does not justify the size of a client library in the image.
"""

import http.client
import os
import re
import ssl
from contextlib import closing
from http import HTTPStatus
from pathlib import Path
from typing import Any

import msgspec

from mesh.bootstrap.store import VALUE, NotYet, Stored
from mesh.limits import UNDECODABLE
from protocols.errors import ConfigurationError

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
LABEL = "stigmesh/bootstrap"
TIMEOUT_S = 10.0
ANSWER_LIMIT = 2 * 1024 * 1024
"""Bytes in an answer. A Secret holds at most 1 MiB, which is sent in base64."""


class _Answer(msgspec.Struct):
    """The fields that are used of a Secret, or of the Status that describes a failure."""

    metadata: dict[str, Any] = {}
    data: dict[str, bytes] = {}
    reason: str = ""
    message: str = ""


class SecretStore:
    """A `Store` whose value NAME is the Secret ``PREFIX-NAME`` in the pod's namespace."""

    def __init__(self, prefix: str, account: Path = SERVICE_ACCOUNT) -> None:
        """Raise `ConfigurationError` for an invalid prefix, or outside a pod."""
        if not re.fullmatch(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", prefix):
            raise ConfigurationError(
                f"{prefix!r} cannot start the name of a Secret: use up to 63 lower-case letters, "
                "digits and dashes"
            )
        self._prefix, self._account = prefix, account
        try:
            self._host = os.environ["KUBERNETES_SERVICE_HOST"]
            self._port = int(os.environ["KUBERNETES_SERVICE_PORT"])
            self._namespace = (account / "namespace").read_text().strip()
        except (KeyError, ValueError, OSError) as error:
            raise ConfigurationError(
                f"cannot find the Kubernetes API ({error}): run this in a pod that mounts its "
                "service account, or give a folder as --store"
            ) from None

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
        url = f"/api/v1/namespaces/{self._namespace}/secrets{path}"
        try:
            # The kubelet replaces these files from time to time.
            token = (self._account / "token").read_text().strip()
            context = ssl.create_default_context(cafile=self._account / "ca.crt")
            kind = "merge-patch+json" if method == "PATCH" else "json"
            headers = {"Authorization": f"Bearer {token}", "Content-Type": f"application/{kind}"}
            connection = http.client.HTTPSConnection(
                self._host, self._port, timeout=TIMEOUT_S, context=context
            )
            with closing(connection):
                connection.request(method, url, body and msgspec.json.encode(body), headers)
                with connection.getresponse() as response:
                    answer = msgspec.json.decode(response.read(ANSWER_LIMIT), type=_Answer)
        except (OSError, ValueError, http.client.HTTPException, *UNDECODABLE) as error:
            raise NotYet(
                f"the Kubernetes API gave no valid answer to {method} {url}: {error}"
            ) from None
        if response.status in (HTTPStatus.OK, HTTPStatus.CREATED):
            return answer
        if answer.reason == expected:
            return None
        raise NotYet(f"the Kubernetes API refused {method} {url}: {answer.message[:500]}")
