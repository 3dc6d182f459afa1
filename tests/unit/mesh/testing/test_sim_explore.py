"""`mesh sim explore` runs a file's explored tests in several processes."""

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

SHOP = """
from mesh import Agent, Context
from mesh.testing import explore

shop, charges = Agent("shop"), []

@shop.workflow(strict=True)
async def order(ctx: Context) -> None:
    await ctx.step(charges.append, "<b>")

@explore(agents=shop, peers=1)
def test_once(mesh):
    print("this is no JSON")
    charges.clear()
    mesh.client.call(order)
    assert len(charges) == 1

@explore(agents=shop, peers=1)
def test_ends(mesh):
    mesh.client.call(order)

@explore(agents=shop)
def test_with_a_fixture(mesh, tmp_path): ...

class TestShop:
    @explore(agents=shop, peers=1)
    def test_in_a_class(self, mesh):
        mesh.client.call(order)

class TestPrepared(TestShop):
    def setup_method(self): ...
"""


@pytest.fixture
def sim(tmp_path):
    def run(*words, **variables):
        return subprocess.run(
            [Path(sys.executable).with_name("mesh"), "sim", "explore", *words], cwd=tmp_path,
            env=os.environ | variables, capture_output=True, text=True, timeout=120, check=False,
        )  # fmt: skip

    (tmp_path / "test_shop.py").write_text(SHOP)
    return run


def test_a_failure_is_found_reported_and_replayed(sim, tmp_path):
    ran = sim("test_shop.py", "--runs", "3", "--jobs", "2", "--json")
    once, ends, with_fixture, in_class, prepared = map(json.loads, ran.stdout.splitlines())
    assert (ran.returncode, ends["runs"], ends["failure"]) == (1, 3, None)
    assert "tmp_path" in with_fixture["left_out"]
    assert (in_class["test"], in_class["runs"]) == ("TestShop::test_in_a_class", 3)
    assert "setup_method" in prepared["left_out"]
    report = (tmp_path / once["failure"]["report"]).read_text()
    assert "&lt;b&gt;&#x27;)` again" in report
    assert f"{once['failure']['causes'][0]}." in report
    variable, *_, target = shlex.split(once["failure"]["replay"])
    again = sim(target, MESH_REPLAY=variable.partition("=")[2])
    assert "\n".join(once["failure"]["story"]) in again.stdout


def test_a_test_that_is_left_out_is_no_success_and_its_command_explores_it(sim, tmp_path):
    ran = sim("test_shop.py::TestPrepared", "--runs", "2")
    assert ran.returncode == 2
    variable, _, *words = shlex.split(ran.stdout.splitlines()[-1])
    again = subprocess.run(
        [sys.executable, *words, "-s"], cwd=tmp_path, env=os.environ | dict([variable.split("=")]),
        capture_output=True, text=True, timeout=120, check=True,
    )  # fmt: skip
    assert "no failure in 2 runs" in again.stdout


def test_tests_do_not_run_without_the_fixtures_that_may_stand_in_for_services(sim, tmp_path):
    (tmp_path / "conftest.py").write_text("@pytest.fixture(autouse=True)\ndef fake_bank(): ...")
    ran = sim("test_shop.py")
    assert ran.returncode == 2
    assert "--no-fixtures" in ran.stderr
