"""What a scrape finds."""

import urllib.request
from pathlib import Path

import pytest

from mesh.telemetry import prometheus
from mesh.telemetry.prometheus import MeshCollector, Server, Spent
from tests.support.telemetry import recorded
from tests.support.telemetry.samples import samples


def test_the_past_is_counted_where_that_is_asked(tmp_path: Path) -> None:
    collector = MeshCollector(recorded.folder(tmp_path), from_past=True)
    found = samples(prometheus.text(collector))
    collector.close()
    assert found["mesh_tasks_accepted_total", "peer-3", ""] == 5
    assert found["mesh_tasks_settled_total", "peer-1", "done"] == 1
    assert found["mesh_attempts_ran_total", "peer-3", "review"] == 1
    assert found["mesh_task_seconds_count", "peer-1", ""] == 1
    assert found["mesh_task_seconds_sum", "peer-1", ""] == pytest.approx(0.412, abs=0.001)
    assert found["mesh_task_seconds_bucket", "peer-1", "0.25"] == 0
    assert found["mesh_task_seconds_bucket", "peer-1", "0.5"] == 1
    assert found["mesh_peer_up", "peer-1", ""] == 0


def test_a_server_counts_what_comes(tmp_path: Path) -> None:
    folder = recorded.folder(tmp_path)
    collector = MeshCollector(folder)
    server = Server(collector, "127.0.0.1", 0)
    try:
        assert scraped(server)["mesh_tasks_accepted_total", "peer-1", ""] == 0
        with recorded.events(folder, "peer-1").open("ab") as log:
            log.write((recorded.HERE / "peer-1.jsonl").read_bytes())
        collector.gather()
        assert scraped(server)["mesh_tasks_accepted_total", "peer-1", ""] == 1
    finally:
        server.close()
        collector.close()


def scraped(server: Server) -> dict[tuple[str, str, str], float]:
    with urllib.request.urlopen(f"http://127.0.0.1:{server.port}/metrics") as answer:
        return samples(answer.read().decode())


def test_the_time_of_a_peer_never_falls_whoever_ends() -> None:
    spent = Spent()
    totals = []
    # A worker ends, unseen by its parent; then the peer itself, and starts again.
    for pid, cpu_s in ((7, 5.0), (7, 8.0), (7, 6.0), (7, 7.0), (8, 0.5), (8, 1.5)):
        spent.count(pid, cpu_s)
        totals.append(spent.total_s)
    assert totals == [5.0, 8.0, 8.0, 9.0, 9.5, 10.5]


def test_a_port_that_is_taken_is_said(tmp_path: Path) -> None:
    collector = MeshCollector(recorded.folder(tmp_path))
    server = Server(collector, "127.0.0.1", 0)
    try:
        with pytest.raises(OSError, match="in use"):
            Server(collector, "127.0.0.1", server.port)
    finally:
        server.close()
        collector.close()
