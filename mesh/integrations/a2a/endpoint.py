"""HTTP to one A2A agent: where credentials may go, how much is read, and what a failure means."""

import asyncio
import re
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from functools import cache

import httpx
import msgspec
from a2a.utils import errors

from mesh.agent.masking.redaction import VALUE_LEAST, redactor
from mesh.agent.vault import NoSecret, with_secrets
from mesh.definitions.quantities import size_text
from mesh.http.retry_headers import seconds_to_wait
from mesh.integrations.a2a.errors import Invalid, NoSuchTask, NotDelivered, OverLimit, RequestFailed
from mesh.integrations.a2a.values import quoted

RESPONSE_LIMIT = 8 * 1024 * 1024
CONNECT_S = 10.0
TURNED_AWAY = (301, 307, 308, 401, 403, 429)
"""The statuses that prove that a request had no effect. 302 and 303 may follow an effect."""
MAYBE_TURNED_AWAY = (408, 503, 507)
"""These prove it only if the body says so, because a proxy may send them after an effect."""
INVALID_STATUSES = (400, 405, 413, 415, 422)
INVALID_ERRORS = (
    errors.ContentTypeNotSupportedError, errors.ExtensionSupportRequiredError,
    errors.InvalidParamsError, errors.InvalidRequestError, errors.JSONParseError,
    errors.MethodNotFoundError, errors.TaskNotCancelableError, errors.UnsupportedOperationError,
    errors.VersionNotSupportedError,
)  # fmt: skip
_CREDENTIAL = re.compile("auth|cookie|key|secret|token", re.IGNORECASE)
_tls_context = cache(httpx.create_ssl_context)


def origin_of(url: str) -> str:
    """Returns a URL's scheme, host and port, or "" unless it is HTTP(S) without a user name."""
    try:
        parsed = httpx.URL(url)
        is_usable = parsed.scheme in ("http", "https") and parsed.host and not parsed.userinfo
    except (httpx.InvalidURL, ValueError):
        return ""
    return f"{parsed.scheme}://{parsed.netloc.decode()}" if is_usable else ""


class Endpoint:
    """The address of an agent, and the headers for it.

    Attributes:
        url: The URL that the user gave.
        name: Its origin, which names the agent in errors.
        origins: The origins that the agent's card may point to.
    """

    def __init__(self, url: str, headers: Mapping[str, str], origins: Iterable[str]) -> None:
        self.url = url
        self.name = origin_of(url)
        self.origins = {self.name, *map(origin_of, origins)}
        if "" in self.origins or "${secret:" in url:
            raise ValueError(
                "the URL of an A2A agent and its origins= must start with http:// or https://, "
                "and contain no credentials: put those into headers="
            )
        self._headers = dict(headers)
        for name, value in headers.items():
            if type(value) is not str:
                raise TypeError(f"the header {name} must be a string, not {type(value).__name__}")
            # An agent may echo a credential that was given as a literal, too.
            token = value.strip().rpartition(" ")[2]
            if _CREDENTIAL.search(name) and len(token) >= VALUE_LEAST:
                redactor.keep_out(token, name)

    @asynccontextmanager
    async def opened(
        self, seconds: float, traceparent: str = "", limit: int = RESPONSE_LIMIT
    ) -> AsyncIterator[httpx.AsyncClient]:
        """Yields a client that works for `seconds`, and reads `limit` bytes of each response.

        Raises:
            RequestFailed: In place of any error in the block.
        """

        async def check(response: httpx.Response) -> None:
            assert isinstance(response.stream, httpx.AsyncByteStream), "the client is async"
            response.stream = _LimitedStream(response.stream, limit)
            await _check_response(response)

        try:
            headers = httpx.Headers({k: with_secrets(v) for k, v in self._headers.items()})
            headers["Accept-Encoding"] = "identity"
            if traceparent:
                headers["traceparent"] = traceparent
            async with (
                asyncio.timeout(seconds),
                httpx.AsyncClient(
                    headers=headers,
                    timeout=httpx.Timeout(None, connect=CONNECT_S),
                    follow_redirects=False,
                    verify=_tls_context(),
                    event_hooks={"response": [check]},
                ) as http,
            ):
                yield http
        except RequestFailed:
            raise
        except TimeoutError:
            raise RequestFailed(f"it did not answer within {seconds:g} s") from None
        except Exception as error:  # noqa: BLE001  # The SDK's parsers raise errors of many types.
            raise _classified(error) from None


class _LimitedStream(httpx.AsyncByteStream):
    def __init__(self, stream: httpx.AsyncByteStream, limit: int) -> None:
        self._stream = stream
        self._limit = limit

    async def __aiter__(self) -> AsyncIterator[bytes]:
        size = 0
        async for chunk in self._stream:
            size += len(chunk)
            if size > self._limit:
                raise OverLimit(f"its response is over the limit of {size_text(self._limit)}")
            yield chunk

    async def aclose(self) -> None:
        await self._stream.aclose()


class _Problem(msgspec.Struct):
    """The members by which a mesh gateway's error says whether the request had an effect."""

    status: int
    outcome_unknown: bool
    detail: str


async def _check_response(response: httpx.Response) -> None:
    status, headers = response.status_code, response.headers
    # A few compressed bytes could expand beyond any limit.
    is_compressed = headers.get("Content-Encoding", "identity").lower() != "identity"
    text, wait_s = f"it answered with HTTP {status}", seconds_to_wait(headers) or 0
    is_problem = headers.get("Content-Type", "").startswith("application/problem+json")
    if status in MAYBE_TURNED_AWAY and is_problem and not is_compressed:
        with suppress(msgspec.DecodeError):
            problem = msgspec.json.decode(await response.aread(), type=_Problem)
            if problem.status == status and not problem.outcome_unknown:
                raise NotDelivered(f"{text} ({quoted(problem.detail)})", wait_s)
    if status in TURNED_AWAY or status > 501 or response.is_redirect:
        kind = NotDelivered if status in TURNED_AWAY else RequestFailed
        raise kind(text + ", and redirects are not followed" * response.is_redirect, wait_s)
    if is_compressed:
        raise RequestFailed("it compressed its response although it was asked not to")


def _classified(error: Exception) -> RequestFailed:
    cause, text = error.__cause__, quoted(str(error) or type(error).__name__)
    if isinstance(error, NoSecret) or isinstance(cause, httpx.ConnectError | httpx.ConnectTimeout):
        return NotDelivered(text)
    if isinstance(error, errors.TaskNotFoundError):
        return NoSuchTask(text)
    status = cause.response.status_code if isinstance(cause, httpx.HTTPStatusError) else 0
    if status == 404:  # A proxy answers like this while its routes change.
        return NotDelivered("it answered with HTTP 404")
    if isinstance(error, INVALID_ERRORS) or status in INVALID_STATUSES:
        return Invalid(text)
    return RequestFailed(text)
