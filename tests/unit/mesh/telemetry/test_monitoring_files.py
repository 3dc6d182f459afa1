"""The alert rules, the dashboard and the systemd unit, checked by promtool and by systemd."""

import json
import os
import re
import shutil
import subprocess
import sys

import pytest

from mesh.cli.terminal.output import USAGE
from mesh.local.exit_statuses import NEEDS_REPAIR
from tests.support.paths import MONITORING

UNIT = MONITORING.parent / "mesh.service"
PROMTOOL = os.environ.get("MESH_PROMTOOL", "promtool")


def run(program, *words):
    if not shutil.which(program):
        pytest.skip(f"{program} is not installed")
    ran = subprocess.run([program, *words], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout + ran.stderr


def test_every_alert_has_a_test():
    alerts = re.findall(r"- alert: (\w+)", (MONITORING / "alerts.yml").read_text())
    assert alerts
    assert alerts == re.findall(r"- alertname: (\w+)", (MONITORING / "alerts_test.yml").read_text())


@pytest.mark.slow
def test_the_alerts_fire_when_they_should():
    run(PROMTOOL, "check", "config", MONITORING / "prometheus.yml")
    run(PROMTOOL, "test", "rules", MONITORING / "alerts_test.yml")


@pytest.mark.slow
def test_the_queries_of_the_dashboard_are_valid(tmp_path):
    text = (MONITORING / "dashboard.json").read_text().replace("$__rate_interval", "5m")
    queries = [it["expr"] for panel in json.loads(text)["panels"] for it in panel["targets"]]
    rules = [{"record": f"query{number}", "expr": query} for number, query in enumerate(queries)]
    (tmp_path / "rules").write_text(json.dumps({"groups": [{"name": "all", "rules": rules}]}))
    assert f"{len(queries)} rules found" in run(PROMTOOL, "check", "rules", tmp_path / "rules")


def test_the_unit_does_not_restart_what_needs_a_person():
    assert f"\nRestartPreventExitStatus={USAGE} {NEEDS_REPAIR}\n" in UNIT.read_text()


@pytest.mark.slow
def test_systemd_accepts_the_unit_without_a_warning(tmp_path):
    unit = tmp_path / UNIT.name
    unit.write_text(UNIT.read_text().replace("/opt/mesh/bin/mesh", sys.executable))
    assert UNIT.name not in run("systemd-analyze", "verify", unit)
