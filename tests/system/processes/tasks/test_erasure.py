"""`mesh erase` on real peers."""

import anyio
import pytest

from mesh.client import AsyncClient, Refused
from tests.support.processes.rig import local_mesh, until
from tests.support.web import help_desk


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    with local_mesh(tmp_path_factory.mktemp("erase"), 3, [help_desk.__file__]) as made:
        yield made


def listed(mesh):
    return {row["task"] for row in mesh.cli("tasks").rows}


def test_a_run_is_erased_once_it_has_ended_and_stays_so_when_all_peers_are_killed(mesh):
    with mesh.client() as client:
        run = client.submit("ticket", text="private")
        until(client.questions, "the question")
        call = client.options(awaited=True).submit("classify", text="private")
        other = client.submit("quote")
        call.result(60), other.result(60)
    assert f"`mesh cancel {run.id}`" in mesh.cli("erase", run.id, expect=1).err
    mesh.cli("cancel", run.id)
    planned = mesh.cli("erase", run.id, "--dry-run").row
    assert (planned["erased"], planned["tasks"], len(listed(mesh))) == (False, 2, 4)
    assert mesh.cli("erase", run.id).row == planned | {"erased": True}
    assert mesh.cli("erase", call.id).row["tasks"] == 1
    mesh.kill_all()
    mesh.up()
    assert listed(mesh) == {other.id}
    assert "no peer knows a task" in mesh.cli("erase", run.id, expect=1).err


def test_a_run_with_a_key_says_how_long_it_is_still_kept(mesh):
    with mesh.client() as client:
        run = client.options(key="order-7").submit("quote")
        run.result(60)
        with pytest.raises(Refused, match="idempotency key"):
            client.ask("erase", {"task": run.id})
    planned = mesh.cli("erase", run.id, "--dry-run").row
    assert (planned["key"], planned["wait_s"] > 0) == ("order-7", True)


def test_an_asynchronous_client_reads_forks_and_erases_a_run(mesh):
    async def main():
        async with AsyncClient(dir=mesh.path) as client:
            run = await client.submit("settle")
            await run.result(60)
            assert await client.steps(run.id) == mesh.cli("steps", run.id).rows
            forked = (await client.fork(run.id, "2", repeat=True))["task"]
            await client.handle(forked).result(60)
            assert (await client.erase(run.id))["erased"]
            return forked

    planned = mesh.cli("erase", anyio.run(main), "--dry-run").row
    assert (planned["key"], planned["keys"]) == (None, 0)
