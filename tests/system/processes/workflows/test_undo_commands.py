"""`mesh cancel` and `mesh redrive` say what becomes of workflows that have undo steps or failed."""

from pathlib import Path

import pytest

from tests.support.processes.rig import local_mesh, until

SOURCE = """
from pathlib import Path

from mesh import Agent, Context, NoRetry

agent = Agent("travel")


@agent.workflow
async def trip(ctx: Context) -> None:
    async def unbook() -> None:
        await ctx.sleep(3600)

    ctx.compensate(unbook)
    await ctx.receive("go")


@agent.workflow
async def pay(ctx: Context, bank: str) -> str:
    if not Path(bank).exists():
        raise NoRetry("the bank is closed")
    return "paid"
"""


@pytest.mark.slow
def test_cancel_and_redrive_at_the_command_line(tmp_path: Path) -> None:
    source, bank = tmp_path / "travel.py", tmp_path / "bank"
    source.write_text(SOURCE)
    with local_mesh(tmp_path, 1, [str(source)]) as mesh, mesh.client() as client:
        trip = client.submit("trip").id
        until(lambda: client.task(trip)["state"] == "waiting", "it to be suspended")
        assert "ends once its undo steps have run" in mesh.cli("cancel", trip).err
        assert mesh.cli("cancel", trip, "--force").row["state"] == "cancelled"

        payment = client.submit("pay", bank=str(bank))
        assert payment.outcome().state == "failed"
        bank.touch()
        assert mesh.cli("redrive", "--skill", "pay").row["redriven"] == []
        ran = mesh.cli("redrive", "--skill", "pay", "--failed", "--raise-budget")
        assert ran.row["redriven"] == [payment.id]
        assert mesh.cli("task", payment.id, "--wait").row["result"] == "paid"
        assert "is not redriven: done" in mesh.cli("redrive", payment.id, expect=1).err
