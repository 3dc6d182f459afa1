"""Meshes to share within a module, and what their peers logged where a test fails."""

import os
import socket
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.processes.rig import CREW, RUNNING, TRIO_CREW, LocalMesh, local_mesh


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Everything here starts processes."""
    here = Path(__file__).parent
    for item in items:
        if item.path.is_relative_to(here):
            item.add_marker(pytest.mark.processes)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, Any, Any]:
    """Adds the ends of the peers' logs to a failure."""
    report = yield
    if report.failed:
        for mesh in RUNNING:
            report.sections.append((f"logs of {mesh.path}", mesh.tails()))
    return report


@pytest.fixture(scope="module")
def probes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalMesh]:
    """Three peers with the built-in agent; tests that share it leave all of them running."""
    with local_mesh(tmp_path_factory.mktemp("probes"), 3) as mesh:
        yield mesh


@pytest.fixture(scope="module")
def crew(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalMesh]:
    """Three peers, each with both crews; tests that share it leave all of them running."""
    with local_mesh(tmp_path_factory.mktemp("crew"), 3, [CREW, TRIO_CREW]) as mesh:
        yield mesh


@pytest.fixture
def s3_port(monkeypatch: pytest.MonkeyPatch) -> int:
    """A free port on loopback, which the environment names as the only S3 server."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        number = listener.getsockname()[1]
    for name in list(os.environ):
        if name.startswith("AWS_") or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{number}")
    monkeypatch.setenv("AWS_ALLOW_HTTP", "true")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "archiver")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "only-for-tests")
    return number


@pytest.fixture
def ledger(tmp_path):
    (tmp_path / "ledger").touch()
    return tmp_path / "ledger"


@pytest.fixture
def client(mesh):
    """A client of the module's own `mesh` fixture."""
    with mesh.client() as client:
        yield client
