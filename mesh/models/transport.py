"""One request to OpenAI's chat completions, by their client, and what its failure means.

The client's own retries are off: each try has to reserve its budget. Each request has
a connection of its own, so a model may be shared by loops, threads and forks.
"""

import contextlib
import email.utils
import time
from collections.abc import AsyncGenerator, Generator, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

from mesh.agent.redaction import redactor

CONNECT_S = 10.0
REASON_LIMIT = 500
"""Characters of what an endpoint says of an error."""
_HINTS = {
    401: "Check the key, which `secret=` names",
    403: "Check what the key may do",
    404: "Check the model's name, and the URL, which mostly ends in /v1",
}


@dataclass(frozen=True)
class Endpoint:
    """What an OpenAI client needs: its ``base_url``, its ``model`` and its ``api_key``."""

    url: str
    name: str
    key: str = field(repr=False)


class Failure(Exception):
    """One try failed.

    Attributes:
        is_free: it has surely cost nothing.
        is_final: another try would end the same way.
        wait_s: how long the endpoint asks to be left alone, where it says so.
    """

    def __init__(
        self,
        reason: str,
        *,
        is_free: bool = False,
        is_final: bool = False,
        wait_s: float | None = None,
    ) -> None:
        super().__init__(redactor.clean(reason))
        self.is_free, self.is_final, self.wait_s = is_free, is_final, wait_s


async def send(to: Endpoint, body: dict[str, Any], seconds: float) -> AsyncGenerator[str]:
    """The chunks of a streamed answer, or the whole one, as JSON."""
    import openai

    http = openai.DefaultAsyncHttpxClient(trust_env=_may_use_proxy(to))
    async with openai.AsyncOpenAI(http_client=http, **_options(to, seconds)) as client:
        with _failures(to):
            async with _post(client, body) as response:
                if not body.get("stream"):
                    yield await response.text()
                    return
                # The client's own reader stops short of the end, which trio warns of.
                async for line in response.iter_lines():
                    if data := _data_of(line):
                        yield data


def send_sync(to: Endpoint, body: dict[str, Any], seconds: float) -> Generator[str]:
    """`send`, for threads."""
    import openai

    http = openai.DefaultHttpxClient(trust_env=_may_use_proxy(to))
    client = openai.OpenAI(http_client=http, **_options(to, seconds))
    with client, _failures(to), _post(client, body) as response:
        if body.get("stream"):
            yield from filter(None, map(_data_of, response.iter_lines()))
        else:
            yield response.text()


def excerpt(said: object) -> str:
    """The beginning of what an endpoint said, on one line, without secrets."""
    return " ".join(redactor.clean(str(said))[:REASON_LIMIT].split())


def _post(client: Any, body: dict[str, Any]) -> Any:
    create = client.chat.completions.with_streaming_response.create
    return create(model=body["model"], messages=[], extra_body=body)


def _data_of(line: str) -> str:
    """The chunk in a line of server-sent events, or ""."""
    name, _, data = line.partition(":")
    return data.strip() if name == "data" and data.strip() != "[DONE]" else ""


def _options(to: Endpoint, seconds: float) -> dict[str, Any]:
    import openai

    timeout = openai.Timeout(seconds, connect=min(seconds, CONNECT_S))
    return {"base_url": to.url, "api_key": to.key, "max_retries": 0, "timeout": timeout}


def _may_use_proxy(to: Endpoint) -> bool:
    return urlsplit(to.url).hostname not in ("127.0.0.1", "::1", "localhost")


@contextlib.contextmanager
def _failures(to: Endpoint) -> Iterator[None]:
    import openai

    try:
        yield
    except openai.APIStatusError as error:
        status, body = error.status_code, error.body
        said = excerpt(body.get("message", body) if isinstance(body, dict) else body).rstrip(".")
        is_passing = status in (408, 409, 429) or status >= 500
        raise Failure(
            f"{to.url} answered {status}: {said}. {_HINTS.get(status, '')}".rstrip(". "),
            # Behind a gateway that gave up, the model may have worked on.
            is_free=status < 500 or status in (503, 529),
            is_final=not is_passing or error.code == "insufficient_quota",
            wait_s=_retry_after(error.response.headers),
        ) from None
    except Exception as error:  # noqa: BLE001  # a stream lets those of its HTTP library through
        cause = error.__cause__ or error
        kind = type(cause).__name__
        reason = f"{kind}: {excerpt(cause)}".rstrip(": ")
        if kind in ("ConnectError", "ConnectTimeout"):
            raise Failure(
                f"{to.url} cannot be reached ({reason}). Check the URL, and that its server runs",
                is_free=True,
            ) from None
        raise Failure(f"{to.url} gave no whole answer ({reason})") from None


def _retry_after(headers: Mapping[str, str]) -> float | None:
    """Seconds, of a header that has seconds or a date (RFC 9110, 10.2.3)."""
    text = headers.get("retry-after", "")
    with contextlib.suppress(ValueError):
        return max(0.0, float(text))
    with contextlib.suppress(ValueError):
        return max(0.0, email.utils.parsedate_to_datetime(text).timestamp() - time.time())
    return None
