"""An agent of a package, named as a module: on a real peer, and from wherever it is started."""

from pathlib import Path

import pytest

from tests.support.processes.rig import local_mesh

AGENT = """
from mesh import Agent
from .prices import P

agent = Agent("kiosk")


@agent.skill
def price(n: int) -> int:
    return n * P
"""


@pytest.mark.slow
def test_a_module_is_found_at_every_start_and_replaced_by_its_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kiosk = tmp_path / "project" / "kiosk"
    kiosk.mkdir(parents=True)
    (kiosk / "agent.py").write_text(AGENT)
    (kiosk / "prices.py").write_text("P = 5\n")
    monkeypatch.chdir(kiosk.parent)
    with local_mesh(tmp_path, 1, ["kiosk.agent"]) as mesh:
        with mesh.client() as client:
            assert client.call("price", n=2) == 10
        mesh.down()
        monkeypatch.chdir("/")
        mesh.up()
        with mesh.client() as client:
            assert client.call("price", n=3) == 15
            (kiosk / "prices.py").write_text("P = 100\n")
            row = mesh.cli("reload", "--all", "--agents", str(kiosk.parent / "kiosk.agent")).row
            assert (row["target"], row["replaced"]) == (str(kiosk / "agent.py"), True)
            assert client.call("price", n=3) == 300
