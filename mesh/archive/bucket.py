"""The `Store` for an S3 bucket. Unlike a folder, it needs the extra `archive`."""

import logging
import os
import random
import re
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

import obstore
from obstore.exceptions import AlreadyExistsError, BaseError, PreconditionError
from obstore.store import S3Store

from mesh.archive.errors import ArchiveError, StoreUnavailable

T = TypeVar("T")
PAUSES_S = (0.2, 0.5, 1, 2, 4, 8, 15, 15, 15)
"""The longest pauses between the tries of one request. Each is shortened at random."""
FIRST_CONTACT_TRIES = 4
"""A server that has never answered is given up sooner, because its address may be wrong."""
_PASSING_ANSWER = re.compile(r"status code: (408|429|50[0234])|RequestTimeout|RequestConflict")
_NO_ANSWER = re.compile(r"HTTP error: (?!builder)")
_SETTINGS = {
    r"AWS_ENDPOINT(_URL(_S3)?)?": (
        r"(?i)https?://([!-~]+@)?([\w.-]+|\[[0-9a-f:.]+\])(:(?P<port>\d{1,5}))?(/[!-~]*)?",
        "an address such as https://minio.example.org:9000",
    ),
    r"AWS_(DEFAULT_)?REGION": (r"[\w.-]*", "a name such as eu-west-1"),
    r"AWS_(ACCESS_KEY_ID|SESSION_TOKEN)": (r"[ -~]*", "ASCII text without a line break"),
}
"""The form of the settings with which obstore would panic, and how to describe it."""
_CREDENTIALS = ("AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE")


class Bucket:
    """A prefix in an S3 bucket. The ``AWS_`` environment variables say how to reach it."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._has_answered = False
        _check_settings(url)
        try:
            # obstore's own retries leave out a conditional PUT whose connection breaks.
            self._store = S3Store.from_url(url, retry_config={"max_retries": 0})
        except (BaseError, ValueError) as error:
            text = f"{url} cannot be opened: {_reason(error)}. Write s3://BUCKET/PREFIX"
            raise ArchiveError(f"{text}, and check the AWS_ environment variables") from None

    def names(self, folder: str) -> list[str]:
        """See `Store`."""

        def request() -> list[str]:
            pages = obstore.list(self._store, f"{folder}/", chunk_size=1000)
            return [each["path"].removeprefix(f"{folder}/") for page in pages for each in page]

        return self._retried(request)

    def create(self, name: str, source: Path) -> bool:
        """See `Store`. This is a PUT with ``If-None-Match``, whose retry may find its own file."""

        def request() -> bool:
            try:
                obstore.put(self._store, name, source, mode="create", use_multipart=False)
            except (AlreadyExistsError, PreconditionError) as error:
                if _PASSING_ANSWER.search(str(error)):
                    raise
                return False
            return True

        return self._retried(request)

    def local(self, name: str, scratch: Path) -> Path | None:
        """See `Store`."""

        def request() -> Path | None:
            try:
                found = obstore.get(self._store, name)
            except FileNotFoundError:
                return None
            copy = scratch / name
            copy.parent.mkdir(parents=True, exist_ok=True)
            with copy.open("wb") as file:
                file.writelines(found.stream())
            return copy

        return self._retried(request)

    def delete(self, name: str) -> None:
        """See `Store`."""

        def request() -> None:
            with suppress(FileNotFoundError):
                obstore.delete(self._store, name)

        self._retried(request)

    def _retried(self, request: Callable[[], T]) -> T:
        tries = 0
        while True:
            try:
                result = request()
            except (BaseError, OSError) as error:
                tries += 1
                if tries > len(PAUSES_S) or not self._may_pass(str(error), tries):
                    raise self._explained(error) from None
                time.sleep(PAUSES_S[tries - 1] * random.uniform(0.5, 1))
            else:
                self._has_answered = True
                return result

    def _may_pass(self, error: str, tries: int) -> bool:
        if _NO_ANSWER.search(error):
            return self._has_answered or tries < FIRST_CONTACT_TRIES
        return bool(_PASSING_ANSWER.search(error))

    def _explained(self, error: Exception) -> StoreUnavailable:
        advice = (
            "Use an https:// endpoint, or set AWS_ALLOW_HTTP=true for an http:// one"
            if "BadScheme" in str(error)
            else "Check that the server runs and has the bucket, and the AWS_ environment variables"
        )
        return StoreUnavailable(f"{self._url} cannot be used: {_reason(error)}. {advice}")


def _check_settings(url: str) -> None:
    for names, (form, wanted) in _SETTINGS.items():
        for name in filter(re.compile(names).fullmatch, os.environ):
            match = re.fullmatch(form, os.environ[name], re.ASCII)
            if not match or int(match.groupdict().get("port") or 0) >= 2**16:
                raise ArchiveError(f"{url} cannot be opened: {name} must be {wanted}")
    # This is no error, because the host's own role may have the right to the bucket.
    if os.environ.get("AWS_PROFILE") and not any(map(os.environ.get, _CREDENTIALS)):
        logging.getLogger(__name__).warning(
            "mesh: warning: AWS_PROFILE is not read, so this host's role is tried. To use the "
            'profile, first run eval "$(aws configure export-credentials --format env)"'
        )


def _reason(error: Exception) -> str:
    """Return the server's explanation, or obstore's message without the dump that follows it."""
    text = " ".join(str(error).partition("\n\nDebug source")[0].split())
    answer = re.search(r"<Code>([^<]+)</Code> ?<Message>([^<]+)</Message>", text)
    return f"{answer[1]}: {answer[2].rstrip('.')}" if answer else text
