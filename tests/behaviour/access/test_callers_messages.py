"""A token sends its own run only what the workflow declares, unless it has a right to more."""

import pytest

from mesh import Agent, Context, Refused
from mesh.testing import LocalMesh
from tests.behaviour.access.refusals import kind, refusal
from tests.support.tasks.earlier_runs import runs_begin_in

agent = Agent("shop")
DECLARED = ["address", "note/*"]
INPUTS = {"order": {}, "turn": {"user": "ada"}}


async def wait(ctx: Context) -> list[str]:
    await ctx.receive("close")
    return [each.name for each in await ctx.close_mailbox()]


agent.workflow(name="order", caller_sends=DECLARED)(wait)
agent.workflow(name="silent")(wait)


@agent.actor("cart", key="user").handler(caller_sends=DECLARED)
async def turn(ctx: Context, user: str) -> list[str]:
    return await wait(ctx)


@agent.workflow(name="moving", version="1", caller_sends="*")
async def moves(ctx: Context) -> None:
    await ctx.receive("move")
    return ctx.go_on(version="2")


agent.workflow(name="moving", version="2")(wait)


@agent.workflow
async def relay(ctx: Context, task: str) -> None:
    await ctx.send(task, "paid")


@agent.workflow
async def outer(ctx: Context, skill: str) -> list[str]:
    return await ctx.options(key="shared").call(skill, **INPUTS[skill])


@pytest.fixture
def mesh():
    with LocalMesh(agents=agent) as started:
        yield started


def accepted(client, task, names=("address", "note/1", "paid")):
    found = []
    for name in names:
        try:
            client.send(task, name)
        except Refused as refused:
            found.append(refused.kind)
        else:
            found.append(name)
    return found


ALL, DECLARED_ONLY = ["address", "note/1", "paid"], ["address", "note/1", "Forbidden"]
SENDERS = [
    ("ada", {}, DECLARED_ONLY),
    ("ada", {"answers": True, "steps": True}, DECLARED_ONLY),
    ("ada", {"all_runs": True}, DECLARED_ONLY),
    ("ada", {"sends": "*:paid"}, ALL),
    ("ada", {"sends": "silent:paid"}, DECLARED_ONLY),
    ("ada", {"sends": "*:*", "read_only": True}, ["Forbidden"] * 3),
    ("bob", {}, ["UnknownTask"] * 3),
    ("staff", {"all_runs": True}, ALL),
    ("hook", {"skills": None, "sends": ["order:paid", "turn:p*"]}, [*["UnknownTask"] * 2, "paid"]),
]


@pytest.mark.parametrize("skill", ["order", "turn"])
def test_each_sender_delivers_only_what_it_may(mesh, connect, skill):
    ada = connect("ada")
    for at, (name, rights, wanted) in enumerate(SENDERS):
        run = ada.submit(skill, **INPUTS[skill])
        assert accepted(connect(name, mesh.peers[at % 3], **rights), run.id) == wanted, rights
        mesh.client.send(run.id, "close")
        assert run.result() == [each for each in wanted if each in ALL]


def test_by_default_only_handlers_and_clients_without_a_token_send(mesh, alice):
    run = alice.submit("silent")
    message = refusal(alice.send, run.id, "paid").message
    assert "caller_sends=['paid']" in message
    assert "--sends silent:paid" in message
    alice.call("relay", task=run.id)
    mesh.client.options(principal="alice").send(run.id, "close")
    assert run.result() == ["paid"]


def test_the_right_to_send_gives_nothing_else(mesh, connect, alice):
    hook, run = connect("hook", skills=None, sends="*:*"), alice.submit("order")
    schedule = mesh.client.schedule("0 0 * * *", "order", name="daily")["task"]
    assert kind(hook.task, run.id) == kind(hook.send, schedule, "pause") == "UnknownTask"
    assert kind(hook.submit, "order") == "Forbidden"
    for _ in range(2):
        hook.options(key="payment-7").send(run.id, "paid")
    hook.send(run.id, "close")
    assert run.result() == ["paid"]


@pytest.mark.parametrize("skill", ["order", "turn"])
def test_a_child_or_its_stand_in_takes_no_more(mesh, connect, skill):
    ada = connect("ada", all_runs=True)
    runs = [ada.options(key=f"{number}").submit("outer", skill=skill) for number in range(6)]
    mesh.run(5)
    children = {child for run in runs for child in ada.why(run.id)["children"]}
    assert any(ada.task(child)["stands_for"] for child in children)
    for child in children:
        assert accepted(ada, child) == DECLARED_ONLY


def test_the_declaration_of_the_present_version_counts(mesh, alice):
    run = alice.submit("moving@1")
    alice.send(run.id, "move")
    mesh.run(5)
    assert accepted(alice, run.id) == ["Forbidden"] * 3


def test_a_run_of_the_last_release_takes_all_until_its_workflow_declares_some(alice):
    with runs_begin_in(14):
        silent, order = alice.submit("silent"), alice.submit("order")
    assert (accepted(alice, silent.id), accepted(alice, order.id)) == (ALL, DECLARED_ONLY)


@pytest.mark.parametrize("names", [True, [""], ["a*b"], [1.5]])
def test_a_declaration_that_names_no_messages_is_refused(names):
    with pytest.raises((TypeError, ValueError), match="caller_sends"):
        Agent("shop").workflow(caller_sends=names)(wait)


def test_a_right_without_its_skill_is_refused(mesh):
    with pytest.raises(ValueError, match="SKILL:MESSAGE"):
        mesh.client.tokens.create("hook", sends="paid")
