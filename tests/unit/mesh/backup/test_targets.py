"""What an operator is told about a target that cannot be used."""

import socket

import pytest

from mesh.archive.errors import ArchiveError, StoreUnavailable
from mesh.backup.reader import backup_ids, backup_store


@pytest.fixture
def bucket(monkeypatch):
    monkeypatch.setenv("AWS_ALLOW_HTTP", "false")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "key")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    with socket.socket() as own:
        own.bind(("127.0.0.1", 0))
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{own.getsockname()[1]}")
        yield backup_store("s3://vault/mesh")


@pytest.mark.parametrize("target", ["s3:/b/m", "s3:b", "S3:/b", "s3//b", " s3://b"])
def test_a_mistyped_bucket_is_not_taken_for_a_folder(target) -> None:
    with pytest.raises(ArchiveError, match="s3://BUCKET"):
        backup_store(target)


def test_a_refused_http_endpoint_names_the_setting(bucket) -> None:
    with pytest.raises(StoreUnavailable, match="AWS_ALLOW_HTTP=true"):
        backup_ids(bucket)


def test_the_servers_answer_is_shown_without_its_xml(bucket, monkeypatch) -> None:
    def refuse(*_, **__):
        raise OSError("404: <Error><Code>NoSuchBucket</Code><Message>Gone.</Message></Error>")

    monkeypatch.setattr("obstore.list", refuse)
    with pytest.raises(StoreUnavailable, match=r"used: NoSuchBucket: Gone\. Check"):
        backup_ids(bucket)
