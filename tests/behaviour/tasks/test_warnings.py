"""A workflow's warnings are stored when they arise, and come with its result."""

import pytest

from mesh.agent import Context
from mesh.agent.context.steps import step_runner_of
from mesh.cli.tasks.call_and_submit import outcome_line, say_warnings
from mesh.gateway.waiting import outcome_response
from tests.support.local_mesh.agents import diary
from tests.support.local_mesh.workflow_rig import do, do_slowly, ended, local_mesh, restart_all
from tests.support.tasks.earlier_runs import runs_begin_in

DIFFERS = "was given the recorded outcome"


@pytest.fixture(autouse=True)
def _order(agent):
    @agent.workflow(strict=False)
    async def order(ctx: Context) -> str:
        number = await ctx.step(do, f"order {len(diary)}")
        await ctx.sleep(6)
        return number


def test_a_warning_survives_the_attempt_that_found_it(agent):
    @agent.workflow
    async def flow(ctx: Context) -> None:
        if not diary:  # As inside a tool, which a replay skips.
            step_runner_of(ctx).history.warn("not recorded")
        await ctx.now()
        await ctx.step(do_slowly, "pay")

    with local_mesh(agent, peers=3) as mesh:
        run = mesh.client.submit("flow")
        mesh.run_until(lambda: diary)
        restart_all(mesh)
        assert ended(mesh, run)["warnings"] == ["not recorded"]


def test_every_peer_gives_the_warnings_with_the_result_also_much_later(agent):
    with local_mesh(agent, peers=3) as mesh:
        mesh.run(5)
        outcome = (run := mesh.client.submit("order")).outcome()
        assert DIFFERS in outcome.warnings[0]
        restart_all(mesh)
        for peer in mesh.peers:
            assert mesh.connect(peer).handle(run.id).outcome().warnings == outcome.warnings


@pytest.mark.parametrize(
    "take",
    [
        lambda client: client.call("order"),
        lambda client: client.submit("order").result(),
        lambda client: next(iter(client.map("order", [{}]))),
    ],
)
def test_a_client_logs_them_if_it_returns_only_the_value(agent, take, caplog):
    with local_mesh(agent) as mesh:
        assert take(mesh.client) == "order 0"
    assert caplog.text.count(DIFFERS) == 1


def test_the_command_line_and_the_gateway_show_them(agent, capsys):
    with local_mesh(agent) as mesh:
        outcome = mesh.client.submit("order").outcome()
    say_warnings(outcome_line(outcome))
    assert DIFFERS in capsys.readouterr().err
    assert DIFFERS in outcome_response(None, outcome.task, outcome).body.decode()


def test_a_run_from_before_the_upgrade_has_them_only_in_its_details(agent):
    with runs_begin_in(9), local_mesh(agent) as mesh:
        assert (run := mesh.client.submit("order")).outcome().warnings == ()
        assert DIFFERS in mesh.client.task(run.id)["warnings"][0]


@pytest.mark.parametrize("key", [None, "a", "b"])
def test_a_result_that_builds_on_a_warned_call_has_a_warning_too(agent, key):
    @agent.workflow(strict=True)
    async def basket(ctx: Context) -> list[str]:
        return [await ctx.options(key=key and f"{key}{n}").call("order") for n in range(2)]

    @agent.workflow(strict=True)
    async def checkout(ctx: Context) -> list[str]:
        return await ctx.call("basket")

    with local_mesh(agent, peers=3) as mesh:
        mesh.run(5)
        (warning,) = mesh.client.submit("checkout").outcome().warnings
        restart_all(mesh)
        for _ in ("basket", "order"):
            child = warning.split("`")[1].removeprefix("mesh why ")
            (warning,) = mesh.client.handle(child).outcome().warnings
        assert DIFFERS in warning


@pytest.mark.parametrize("peers", [1, 3])
def test_a_workflow_that_joins_a_call_by_its_key_gets_that_calls_warning(agent, peers):
    @agent.workflow(strict=True)
    async def basket(ctx: Context) -> str:
        return await ctx.options(key="k").call("order")

    with local_mesh(agent, peers=peers) as mesh:
        mesh.run(5)
        (order := mesh.client.options(key="k").submit("order")).outcome()
        for n in range(12):  # Some are in the partition of the order.
            run = mesh.client.options(key=f"{n}-basket").submit("basket")
            assert order.id in run.outcome().warnings[0]
        restart_all(mesh)
