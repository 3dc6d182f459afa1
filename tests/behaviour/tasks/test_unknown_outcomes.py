"""A request that may have arrived is never reported as a plain refusal."""

import pickle
from unittest.mock import Mock

import pytest

from mesh import Context, Refused
from mesh.client.calls.async_questions import UNCONFIRMED_LIMIT
from mesh.runtime.local_server.tasks.questions import QuestionService
from protocols.errors import Refused as ProtocolRefused
from protocols.schedules import control
from tests.support.local_mesh.workflow_rig import local_mesh, result, until_suspended

OTHERS = ("peer-2", "peer-3")


@pytest.fixture(autouse=True)
def _workflows(agent) -> None:
    @agent.workflow
    async def inbox(ctx: Context) -> list[str]:
        return [await ctx.receive("mail"), await ctx.receive("mail")]

    @agent.workflow
    async def approval(ctx: Context) -> str:
        return await ctx.ask("Pay?", type=str)


def refuse_with(monkeypatch, client, *kinds: str) -> list[str]:
    """Have a client's peer refuse with these kinds in turn, and return the keys that it is sent."""
    keys, left = [], list(kinds)

    def ask(verb, arguments):
        keys.append(arguments["key"])
        if left:
            raise Refused(left.pop(0), "no")

    monkeypatch.setattr(client, "ask", ask)
    return keys


def test_a_message_that_no_leader_confirms_has_an_unknown_outcome(agent) -> None:
    with local_mesh(agent, peers=3) as mesh:
        run = mesh.client.submit("inbox")
        until_suspended(mesh, run)
        mesh.partition(["peer-1"], OTHERS)
        with pytest.raises(Refused) as caught:
            mesh.client.send(run.id, "mail", "pay 5")
        # Programs of the first releases retry on this kind.
        assert (caught.value.kind, caught.value.outcome_unknown) == ("Unreachable", True)
        mesh.heal()
        mesh.run(10)
        mesh.client.send(run.id, "mail", "pay 5")
        mesh.client.send(run.id, "mail", "end")
        assert result(mesh, run) == ["pay 5", "end"]

        with pytest.raises(Refused) as caught:
            mesh.client.send(run.id, "mail", "late")
        assert (caught.value.kind, caught.value.outcome_unknown) == ("Ended", False)


def test_a_cancel_that_no_leader_confirms_has_an_unknown_outcome(agent) -> None:
    with local_mesh(agent, peers=3) as mesh:
        run = mesh.client.submit("inbox")
        until_suspended(mesh, run)
        mesh.partition(["peer-1"], OTHERS)
        with pytest.raises(Refused, match="safe to repeat") as caught:
            run.cancel()
        assert (caught.value.kind, caught.value.outcome_unknown) == ("Unavailable", True)
        mesh.heal()
        mesh.run(10)
        assert run.cancel() == "cancelled"


def test_an_answer_that_no_leader_confirms_has_an_unknown_outcome(agent) -> None:
    with local_mesh(agent, peers=3) as mesh:
        until_suspended(mesh, mesh.client.submit("approval"))
        (question,) = mesh.questions()
        with pytest.raises(Refused) as caught:
            mesh.client.answer(question["id"], 5)
        assert (caught.value.kind, caught.value.outcome_unknown) == ("InvalidAnswer", False)

        mesh.partition(["peer-1"], OTHERS)
        with pytest.raises(Refused) as caught:
            mesh.client.answer(question["id"], "yes")
        assert (caught.value.kind, caught.value.outcome_unknown) == ("Unreachable", True)
        assert pickle.loads(pickle.dumps(caught.value)).outcome_unknown
        mesh.heal()


@pytest.mark.parametrize(
    ("kinds", "is_unknown"),
    [
        (["Busy"], False),
        (["Unreachable", "Busy"], True),
        (["Unreachable", "Ended"], False),
        (["Unreachable", "KeyConflict"], False),
    ],
)
def test_a_refused_retry_says_nothing_of_the_try_before(agent, monkeypatch, kinds, is_unknown):
    with local_mesh(agent) as mesh, monkeypatch.context() as patch:
        keys = refuse_with(patch, mesh.client, *kinds)
        with pytest.raises(Refused) as caught:
            mesh.client.send("task", "mail", "pay 5")
        assert (caught.value.kind, caught.value.outcome_unknown) == (kinds[-1], is_unknown)
        mesh.client.send("task", "mail", "pay 5")
        assert (keys[-1] == keys[0]) == is_unknown


def test_a_replay_shows_that_the_outcome_of_a_message_was_unknown(agent, monkeypatch) -> None:
    async def unreachable(self, arguments, user):
        raise ProtocolRefused("Unreachable", "no leader answered")

    seen = []

    @agent.workflow
    async def sender(ctx: Context) -> None:
        try:
            await ctx.options(timeout=20).send(ctx.task, "mail")
        except Refused as refused:
            seen.append((refused.kind, refused.outcome_unknown))
        await ctx.sleep(60)

    monkeypatch.setattr(QuestionService, "send", unreachable)
    with local_mesh(agent) as mesh:
        mesh.client.call(sender)
    assert len(seen) > 1
    assert set(seen) == {("Unreachable", True)}


def test_the_kind_that_says_so_has_an_unknown_outcome() -> None:
    assert Refused("OutcomeUnknown", "it may have been accepted").outcome_unknown
    assert Refused("Stopped", "the attempt that asked has ended").outcome_unknown
    assert Refused("Superseded", "another attempt has taken over").outcome_unknown
    assert not Refused("Unavailable", "nothing was submitted").outcome_unknown


def test_a_redrive_that_no_leader_confirms_has_an_unknown_outcome(agent) -> None:
    with local_mesh(agent, peers=3) as mesh:
        run = mesh.client.submit("approval")
        until_suspended(mesh, run)
        (refusal,) = mesh.client.redrive(run.id)["refused"]
        assert not refusal["outcome_unknown"]

        mesh.partition(["peer-1"], OTHERS)
        mesh.run(10)
        (refusal,) = mesh.client.redrive(run.id)["refused"]
        assert refusal["outcome_unknown"]
        assert "may or may not have been redriven" in refusal["reason"]


def test_a_trigger_that_has_fired_is_not_plainly_refused(agent, monkeypatch) -> None:
    def unavailable(task):
        raise Refused("Unavailable", "no leader")

    with local_mesh(agent) as mesh:
        mesh.client.schedule("@yearly", "inbox", name="mail")
        monkeypatch.setattr(mesh.client, "task", unavailable)
        with pytest.raises(Refused, match="the trigger took effect") as caught:
            mesh.client.trigger_schedule("mail")
        assert caught.value.outcome_unknown
        assert [each["fired"] for each in mesh.client.schedules()] == [1]


def test_a_refusal_is_certain_if_the_leader_had_only_put_the_request_off(
    agent, monkeypatch
) -> None:
    verdicts = [control._NotYet, ProtocolRefused("Overlap", "it still runs")]  # noqa: SLF001
    monkeypatch.setattr(control.ScheduleControl, "_apply", Mock(side_effect=verdicts))
    with local_mesh(agent) as mesh:
        mesh.client.schedule("@yearly", "inbox", name="mail")
        with pytest.raises(Refused) as caught:
            mesh.client.trigger_schedule("mail")
        assert (caught.value.kind, caught.value.outcome_unknown) == ("Overlap", False)


def test_only_what_is_harmless_is_sent_again_after_a_broken_connection(agent, monkeypatch) -> None:
    with local_mesh(agent) as mesh, monkeypatch.context() as patch:
        patch.setattr(mesh.client, "_request", lambda ask, **options: options)
        assert mesh.client.budget("ann")["is_repeatable"]
        assert not mesh.client.budget("ann", reset=True)["is_repeatable"]
        assert not mesh.client.ask("erase", {"task": "t"})["is_repeatable"]


def test_a_client_forgets_no_message_that_it_has_called_safe_to_repeat(agent, monkeypatch):
    with local_mesh(agent) as mesh, monkeypatch.context() as patch:
        keys = refuse_with(patch, mesh.client, *["Unreachable", "Busy"] * (UNCONFIRMED_LIMIT + 1))
        for number in range(UNCONFIRMED_LIMIT + 1):
            advice = "safe only with the key" if number == UNCONFIRMED_LIMIT else "with this client"
            with pytest.raises(Refused, match=advice):
                mesh.client.send("task", "mail", number)
        mesh.client.send("task", "mail", 0)
        assert keys[-1] == keys[0]
