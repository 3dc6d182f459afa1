"""A handler's own exception is never taken for one of the mesh's, whatever its name."""

import pytest

from mesh import Context, TaskFailed
from mesh.testing import replay
from tests.support.local_mesh.workflow_rig import do, do_if_repaired, effects, ended, local_mesh


@pytest.mark.parametrize("has_cause", [False, True])
@pytest.mark.parametrize("name", ["InvalidInput", "WorkflowChanged", "PeerGone"])
def test_undo_steps_run_after_an_error_that_is_named_like_one_of_the_mesh(agent, name, has_cause):
    own = type(name, (Exception,), {})

    @agent.skill
    def pay() -> str:
        return do_if_repaired("pay")

    @agent.workflow(strict=True, retries=0)
    async def order(ctx: Context) -> None:
        ctx.compensate(do, "unbook")
        try:
            await (ctx.call(pay) if has_cause else ctx.now())
        except TaskFailed as failure:
            raise own("the card was declined") from failure
        raise own("the card number is wrong")

    with local_mesh(agent) as mesh:
        run = mesh.client.submit(order)
        assert ended(mesh, run)["error"]["kind"] == name
        assert effects() == ["unbook"]
        history = mesh.client.export(run.id)
    assert not replay(history, agent).differences
