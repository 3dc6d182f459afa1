"""The `Store` for an S3 bucket. Unlike a folder, it needs the extra `archive`."""

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path

import obstore
from obstore.exceptions import AlreadyExistsError, BaseError, PreconditionError
from obstore.store import S3Store

from mesh.archive.errors import ArchiveError, StoreUnavailable

RETRIES, RETRY_TIME = 3, timedelta(seconds=20)


class Bucket:
    """A prefix in an S3 bucket. The ``AWS_`` environment variables say how to reach it."""

    def __init__(self, url: str) -> None:
        self._url = url
        try:
            self._store = S3Store.from_url(
                url,
                retry_config={"max_retries": RETRIES, "retry_timeout": RETRY_TIME},
            )
        except (BaseError, ValueError) as error:
            text = f"{url} cannot be opened: {_reason(error)}. Write s3://BUCKET/PREFIX"
            raise ArchiveError(f"{text}, and check the AWS_ environment variables") from None

    def names(self, folder: str) -> list[str]:
        """See `Store`."""
        with self._explained():
            pages = obstore.list(self._store, f"{folder}/", chunk_size=1000)
            return [each["path"].removeprefix(f"{folder}/") for page in pages for each in page]

    def create(self, name: str, source: Path) -> bool:
        """See `Store`. This is a single PUT with ``If-None-Match``."""
        with self._explained():
            try:
                obstore.put(self._store, name, source, mode="create", use_multipart=False)
            except (AlreadyExistsError, PreconditionError):
                return False
        return True

    def local(self, name: str, scratch: Path) -> Path | None:
        """See `Store`."""
        copy = scratch / name
        with self._explained():
            try:
                found = obstore.get(self._store, name)
            except FileNotFoundError:
                return None
            copy.parent.mkdir(parents=True, exist_ok=True)
            with copy.open("wb") as file:
                file.writelines(found.stream())
        return copy

    def delete(self, name: str) -> None:
        """See `Store`."""
        with self._explained(), suppress(FileNotFoundError):
            obstore.delete(self._store, name)

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError) as error:
            advice = (
                "Use an https:// endpoint, or set AWS_ALLOW_HTTP=true for an http:// one"
                if "BadScheme" in str(error)
                else "Check that the server runs and has the bucket, and the AWS_ environment "
                "variables"
            )
            text = f"{self._url} cannot be used: {_reason(error)}. {advice}"
            raise StoreUnavailable(text) from None


def _reason(error: Exception) -> str:
    """Return the server's explanation, or obstore's message without the dump that follows it."""
    text = " ".join(str(error).partition("\n\nDebug source")[0].split())
    answer = re.search(r"<Code>([^<]+)</Code> ?<Message>([^<]+)</Message>", text)
    return f"{answer[1]}: {answer[2].rstrip('.')}" if answer else text
