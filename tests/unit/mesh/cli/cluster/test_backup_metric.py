"""Which backups count for the metric behind the alert `MeshBackupOld`."""

from unittest.mock import MagicMock

import pytest
from msgspec.structs import replace

from mesh.backup import taking
from mesh.cli.cluster.backup import backup
from mesh.telemetry.health_metrics import of_backups
from tests.support.storage.backup_files import written


@pytest.mark.parametrize("gap", [{"absent": ["bert"]}, {"missing_blobs": ["ab12"]}])
def test_only_a_backup_that_lacks_nothing_moves_the_metric(tmp_path, monkeypatch, gap) -> None:
    monkeypatch.setattr("mesh.client.Client", MagicMock())
    monkeypatch.setattr("mesh.local.ipc.discovery.find_folder", lambda folder: folder)

    def metric_after(manifest) -> float:
        monkeypatch.setattr(taking, "take_backup", lambda *_, **__: manifest)
        backup(str(tmp_path), folder=tmp_path)
        return of_backups(tmp_path)[2]

    first, second, third = (written(tmp_path, hour) for hour in range(3))
    assert metric_after(first) == first.started_wall_ns // 10**9
    assert metric_after(replace(second, **gap)) == first.started_wall_ns // 10**9
    assert metric_after(third) == third.started_wall_ns // 10**9
