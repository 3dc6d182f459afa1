"""Requests to the Kubernetes API, with the pod's service account.

The few that are needed do not justify the size of a client library in the image.
"""

import http.client
import os
import ssl
from contextlib import closing
from http import HTTPStatus
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from mesh.bootstrap.store import NotYet
from mesh.definitions.limits import UNDECODABLE
from protocols.errors import ConfigurationError

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
T = TypeVar("T")
TIMEOUT_S = 10.0
ANSWER_LIMIT = 2 * 1024 * 1024
"""Bytes in an answer. A Secret holds at most 1 MiB, which is sent in base64."""


class _Failure(msgspec.Struct):
    reason: str = ""
    message: str = ""


class Api:
    """The objects of the pod's own namespace."""

    def __init__(self, account: Path = SERVICE_ACCOUNT, advice: str = "") -> None:
        """Raise `ConfigurationError` outside a pod, with `advice` at the end of its message."""
        self._account = account
        try:
            self._host = os.environ["KUBERNETES_SERVICE_HOST"]
            self._port = int(os.environ["KUBERNETES_SERVICE_PORT"])
            self._namespace = (account / "namespace").read_text().strip()
        except (KeyError, ValueError, OSError) as error:
            raise ConfigurationError(
                f"cannot find the Kubernetes API ({error}): run this in a pod that mounts its "
                f"service account{advice}"
            ) from None

    def request(
        self,
        method: str,
        path: str,
        shape: type[T],
        body: Any = None,
        expected: str = "NotFound",
        group: str = "api/v1",
    ) -> T | None:
        """Return the answer, or None after the expected failure. Any other raises `NotYet`."""
        url = f"/{group}/namespaces/{self._namespace}/{path}"
        try:
            # The kubelet replaces these files from time to time.
            token = (self._account / "token").read_text().strip()
            context = ssl.create_default_context(cafile=self._account / "ca.crt")
            # Since Python 3.13 this flag is set, and older clusters' CAs have no key identifiers.
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            kind = "merge-patch+json" if method == "PATCH" else "json"
            headers = {"Authorization": f"Bearer {token}", "Content-Type": f"application/{kind}"}
            connection = http.client.HTTPSConnection(
                self._host, self._port, timeout=TIMEOUT_S, context=context
            )
            with closing(connection):
                connection.request(method, url, body and msgspec.json.encode(body), headers)
                with connection.getresponse() as response:
                    text = response.read(ANSWER_LIMIT)
            if response.status in (HTTPStatus.OK, HTTPStatus.CREATED):
                return msgspec.json.decode(text, type=shape)
            answer = msgspec.json.decode(text, type=_Failure)
        except (OSError, ValueError, http.client.HTTPException, *UNDECODABLE) as error:
            raise NotYet(
                f"the Kubernetes API gave no valid answer to {method} {url}: {error}"
            ) from None
        if answer.reason == expected:
            return None
        raise NotYet(f"the Kubernetes API refused {method} {url}: {answer.message[:500]}")
