"""Backups against a small S3 server on loopback, which fails as it is told to."""

import http.server
import os
import threading
from unittest.mock import Mock

import pytest

from mesh.archive import bucket
from mesh.archive.errors import ArchiveError, StoreUnavailable
from mesh.backup.format import BackupError
from mesh.backup.writer import BackupWriter, backup_id
from protocols.partitions.storage.store import Row

CUT = 0


class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def answer(self, status, body=b"", lost=0):
        if status != CUT:
            self.send_response(status)
            self.send_header("Content-Length", str(len(body) + lost))
            self.send_header("ETag", '"1"')
            self.send_header("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
            self.end_headers()
            self.wfile.write(body)

    def do_PUT(self):
        data, s3 = self.rfile.read(int(self.headers["Content-Length"])), self.server
        stores, status = s3.faults.pop(0) if s3.faults else (True, 412 if s3.stored else 200)
        if stores:
            s3.stored = s3.stored or data
        self.answer(status, b"<Code>ConditionalRequestConflict</Code>" * (status == 409))

    def do_GET(self):
        self.answer(200, self.server.stored, next(self.server.lost_bytes, 0))


@pytest.fixture
def s3(monkeypatch):
    for name in [name for name in os.environ if "AWS_" in name or "proxy" in name.lower()]:
        monkeypatch.delenv(name)
    monkeypatch.setattr(bucket, "PAUSES_S", [0] * len(bucket.PAUSES_S))
    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.stored, server.faults, server.lost_bytes = b"", [], iter([1])
        for name in ("ALLOW_HTTP", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY"):
            monkeypatch.setenv(f"AWS_{name}", "true")
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


def write(value=b"value"):
    BackupWriter(bucket.Bucket("s3://b/m"), backup_id(bytes(32), 0)).add("a", [Row(b"k", value)])


@pytest.mark.parametrize(
    "faults", [[(False, 503)] * 8, [(False, 429), (False, 409)], [(True, 500)], [(True, CUT)]]
)
def test_passing_errors_are_ridden_out_but_another_file_is_not_accepted(s3, faults):
    s3.faults += faults
    write()
    assert s3.stored
    with pytest.raises(BackupError, match="exists already"):
        write(b"other")


@pytest.mark.parametrize(
    ("status", "tries"),
    [(403, 1), (501, 1), (503, len(bucket.PAUSES_S) + 1), (CUT, bucket.FIRST_CONTACT_TRIES)],
)
def test_lasting_errors_end_with_one_line(s3, status, tries):
    s3.faults += [(False, status)] * (tries + 1)
    with pytest.raises(StoreUnavailable, match=r"\A.*\Z"):
        write()
    assert len(s3.faults) == 1


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("AWS_ENDPOINT_URL", "127.0.0.1:9000"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:99999"),
        ("AWS_REGION", "eu west"),
        ("AWS_ACCESS_KEY_ID", "key\n"),
    ],
)
def test_a_malformed_setting_is_named(s3, monkeypatch, name, value):
    monkeypatch.setenv(name, value)
    with pytest.raises(ArchiveError, match=f"{name} must be"):
        bucket.Bucket("s3://b/m")


def test_a_profile_is_not_ignored_silently(s3, monkeypatch, caplog):
    monkeypatch.setattr(bucket, "S3Store", Mock())
    monkeypatch.setenv("AWS_PROFILE", "backups")
    bucket.Bucket("s3://b/m")
    assert not caplog.text
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    bucket.Bucket("s3://b/m")
    assert "AWS_PROFILE is not read" in caplog.text
