"""Runs a real S3 server on the loopback interface."""

import os
import shutil
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.processes.rig import until

MINIO = os.environ.get("MESH_MINIO") or shutil.which("minio")


@contextmanager
def minio(folder: Path, port: int) -> Iterator[None]:
    """Serve a folder until the block ends, and then kill the server."""
    settings = {
        "MINIO_ROOT_USER": "archiver", "MINIO_ROOT_PASSWORD": "only-for-tests",
        "MINIO_BROWSER": "off", "MINIO_UPDATE": "off", "HOME": str(folder.parent),
    }  # fmt: skip
    command = [MINIO, "server", "--quiet", "--address", f"127.0.0.1:{port}", str(folder)]
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def is_ready() -> bool:
        try:
            with opener.open(f"http://127.0.0.1:{port}/minio/health/cluster", timeout=5):
                return True
        except OSError:
            return False

    with subprocess.Popen(command, env=settings, stdout=subprocess.DEVNULL) as server:
        try:
            until(is_ready, "the S3 server to be ready")
            yield
        finally:
            server.kill()
