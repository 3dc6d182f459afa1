"""Chains while leaders change, copies lag, writes are lost, and tasks and rows come and go."""

import asyncio
import io
import itertools
import pickle
from contextlib import suppress

import pytest

from mesh import Agent, Context, Refused
from mesh.core import image
from mesh.core.settings import CoreSettings
from protocols.actors.calls import ActorCalls
from protocols.blackboard.blackboard import Blackboard
from protocols.blackboard.key_versions import KeyVersions
from protocols.blackboard.messages import Delta, Push
from protocols.board_view import KeysChanged
from protocols.chains import answers, cancels, expiry, verdicts
from protocols.chains.messages import (
    AwaitChain,
    ChainTasks,
    ForgetChain,
    ListChainTasks,
    PostChain,
    Posted,
    home_of,
)
from protocols.errors import Refused as RefusedRequest
from protocols.machine import SECOND_NS
from protocols.reactions import reactions, share
from protocols.reactions.reactions import Reactions
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.rows import chain_rows as rows
from simulations.executor import executor
from tests.behaviour.chains.swarm import agent, began, chain_rows, pending
from tests.support.local_mesh.token_mesh import TokenMesh


@pytest.fixture(autouse=True)
def _nothing_has_begun():
    began.clear()


@pytest.fixture
def dropped(monkeypatch):
    """The kinds of messages that no blackboard receives."""
    kinds, receive = set(), Blackboard.receive

    def filtered(self, link, author, message, now):
        return () if type(message) in kinds else receive(self, link, author, message, now)

    monkeypatch.setattr(Blackboard, "receive", filtered)
    return kinds


def with_tasks(**parameters):
    return CoreSettings(tasks=TaskParameters(**parameters))


def restart_each(mesh):
    for peer in mesh.peers:
        mesh.kill(peer)
        mesh.run(3)
        mesh.restart(peer)
        mesh.run(2)


def test_counts_marks_and_a_suspended_waiter_outlive_the_failover_of_every_partition():
    with TokenMesh(agents=agent) as mesh:
        board = mesh.client.board
        run = mesh.client.submit("join", entries={"hop/joined": ["ask"]})
        chain = board.post({f"hop/{n}": ["publish", 1] for n in range(4)} | {"hop/ask": ["ask"]})
        mesh.client.pause(reaction="add")
        stopped = board.post({"add/1": "log/1"})
        assert stopped.cancel().state == "cancelled"
        mesh.run(2)
        restart_each(mesh)
        mesh.client.resume(reaction="add")
        assert (pending(chain.wait(5)), run.state) == ([("task", "hop", "hop/ask")], "accepted")
        for question in mesh.questions():
            mesh.answer(question["id"], "yes")
        report = chain.wait()
        assert (report.state, report.tasks, report.spent["tokens"]) == ("done", 9, 4005)
        assert (run.result()[1], board.get("log/1")) == ("done", None)


@pytest.mark.parametrize("reaches_home", [True, False])
def test_a_cancel_outlives_the_peer_that_began_it(monkeypatch, reaches_home):
    with TokenMesh(agents=agent) as mesh:
        chain = mesh.client.board.post({f"hop/{n}": ["undo"] for n in range(6)})
        chain.wait(2)
        mark = cancels.ChainCancels.mark

        def mark_some(self, led, marked, *rest):
            if (led.number == home_of(marked, self._leaders.count)) == reaches_home:
                mark(self, led, marked, *rest)

        with monkeypatch.context() as patch:
            patch.setattr(cancels.ChainCancels, "mark", mark_some)
            report = mesh.connect("peer-3").chain(chain.id).cancel(1)
            assert (report.state, report.is_cancelling) == ("running", reaches_home)
            mesh.kill("peer-3")
        if reaches_home:
            mesh.run(60)  # Nobody asks for the chain, which would spread the mark.
        else:
            chain.wait()
        assert all(began[f"undone/{n}"] for n in range(6))
        assert chain.status().state == "cancelled"


def test_a_partition_that_does_not_answer_means_not_yet():
    with TokenMesh(agents=agent) as mesh:
        chain = mesh.client.board.post({"hop/1": ["nothing"]})
        assert chain.wait().state == "done"
        mesh.partition(["peer-1"], ["peer-2", "peer-3"])
        report = chain.wait(3)
        assert (report.state, {each.kind for each in report.pending}) == ("running", {"partition"})
        mesh.heal()
        assert chain.wait().state == "done"


@pytest.mark.parametrize("unanswered", [1, 1000])
def test_an_erasure_does_not_take_an_unanswered_wave_for_open_work(monkeypatch, unanswered):
    lost, answer = [], answers.ChainAnswers.wanted
    monkeypatch.setattr(
        answers.ChainAnswers, "wanted", lambda *given: lost.pop() if lost else answer(*given)
    )
    with TokenMesh(peers=1, agents=agent, seed=1) as mesh:
        chain = mesh.client.board.post({"other/1": 1})
        assert chain.wait().state == "done"
        lost += [None] * unanswered
        if unanswered == 1:
            chain.erase()
            with pytest.raises(Refused, match="UnknownChain"):
                chain.status()
        else:
            with pytest.raises(
                Refused, match=r"may still be at work: partition \d has not answered"
            ):
                chain.erase()


def test_a_chain_waits_for_a_host_and_for_leaders_whose_copies_lag(dropped):
    with TokenMesh(agents={"peer-3": agent}) as mesh:
        mesh.kill("peer-3")
        mesh.run(8)
        dropped.update((Push, Delta))
        unread = mesh.client.board.post({"nobody/1": 1})
        assert pending(unread.wait(2)) == [("writes", "", "")]
        dropped.clear()
        chain = mesh.client.board.post({"hop/1": ["nothing"]})
        assert unread.wait().state == "done"
        [waiting] = chain.wait(3).pending
        assert "no live peer" in waiting.why
        mesh.restart("peer-3")
        assert (chain.wait().state, began["hop/1"]) == ("done", 1)


@pytest.mark.parametrize("is_always_fetching", [False, True])
def test_a_lost_write_fails_its_chain_until_it_returns(dropped, monkeypatch, is_always_fetching):
    monkeypatch.setattr(verdicts, "AWAY_NS", 12 * SECOND_NS)
    with TokenMesh(agents=agent) as mesh:
        dropped.update((Push, Delta))
        chain = mesh.client.chain(mesh.connect("peer-3").board.post({"nobody/1": 1}).id)
        mesh.run(0.5)
        mesh.kill("peer-3")
        dropped.clear()
        with monkeypatch.context() as patch:
            if is_always_fetching:
                patch.setattr(KeyVersions, "is_catching_up", lambda *_: True)
            assert chain.wait(5).state == "running"
            assert [each.kind for each in chain.wait(30).failed] == ["WriteLost"]
        mesh.restart("peer-3")
        mesh.run(5)
        assert chain.wait().state == "done"


def test_a_handler_that_ignores_a_cancel_holds_it_up_and_its_writes_are_reported(monkeypatch):
    monkeypatch.setattr(executor, "GRACE_S", 1000)
    stubborn = Agent("stubborn")

    @stubborn.skill
    async def linger(ctx: Context) -> None:
        await ctx.board.put("out/1", True)
        for _ in range(8):
            with suppress(asyncio.CancelledError):
                await ctx.sleep(1)

    @stubborn.on("jobs/", where={"$gt": 0})
    async def work(ctx: Context, key: str) -> None:
        await ctx.submit(linger)

    with TokenMesh(peers=1, agents=stubborn) as mesh:
        chain = mesh.client.board.post({"jobs/1": 1})
        chain.wait(1)
        report = chain.cancel(2)
        assert (report.is_cancelling, "told to stop" in str(report.pending)) == (True, True)
        report = chain.wait()
        assert (report.state, mesh.running()) == ("cancelled", [])
        assert report.written == ["jobs/1", "out/1"]


def test_a_cancel_waits_for_a_turn_that_is_on_its_way(monkeypatch):
    with TokenMesh(peers=1, agents=agent) as mesh:
        with monkeypatch.context() as patch:
            patch.setattr(ActorCalls, "apply", lambda *_: False)
            chain = mesh.client.board.post({"hop/1": ["call", "turn"]})
            chain.wait(1)
            assert chain.cancel(1).is_cancelling
        assert chain.wait().state == "cancelled"
        mesh.run(11)
        assert mesh.client.board.get("out/1") is None


def test_a_chain_comes_to_rest_while_other_reactions_never_do(monkeypatch):
    with TokenMesh(peers=1, agents=agent) as mesh:
        still_looking, numbers = Reactions.still_looking, itertools.count()

        def after_more_changes(self):
            """Each wave meets unread changes. Those of the second reaction begin later."""
            number = next(numbers)
            keys = (f"add/{number}", f"log/{number}")[: 1 + (number > 0)]
            self.keys_changed(KeysChanged(keys), now=None)
            found = still_looking(self)
            assert found
            return found

        monkeypatch.setattr(Reactions, "still_looking", after_more_changes)
        monkeypatch.setattr(share, "partition_of_key", lambda *_: 0)
        monkeypatch.setattr(reactions, "partition_of_key", lambda *_: 0)
        assert mesh.client.board.post({"hop/1": ["sleep", 1]}).wait(5).state == "done"


def test_tasks_that_are_paged_out_are_awaited_and_cancelled(monkeypatch):
    monkeypatch.setattr(cancels, "TASKS_PER_STEP", 2)
    settings = with_tasks(resident_tasks=1, resident_ns=SECOND_NS)
    with TokenMesh(peers=1, agents=agent, settings=settings) as mesh:
        run = mesh.client.submit("join", entries={"hop/joined": ["sleep", 15]})
        chain = mesh.client.board.post({f"hop/{n}": ["undo"] for n in range(9)})
        mesh.run(10)
        store = mesh.peer("peer-1").core.tasks._store  # noqa: SLF001
        report = chain.status()
        assert any(each.task not in store.tasks for each in report.pending)
        assert (len(report.pending), chain.cancel().state) == (9, "cancelled")
        assert [began[f"undone/{n}"] for n in range(9)] == [1] * 9
        assert run.result()[1] == "done"


def test_a_chain_is_forgotten_whole_once_it_has_been_at_rest_for_long(monkeypatch):
    monkeypatch.setattr(expiry, "SWEEP_NS", 2 * SECOND_NS)
    monkeypatch.setattr(expiry, "CHAINS_PER_STEP", 1)
    settings = with_tasks(runs_age_ns=20 * SECOND_NS)
    with TokenMesh(peers=1, agents=agent, settings=settings, dead_letters=["hop"]) as mesh:
        board = mesh.client.board
        entries = {"hop/1": ["shout", 3], "hop/2": ["fail"], "hop/3": ["call", "turn"]}
        ended, waiting = board.post(entries, key="k"), board.post({"hop/4": ["ask"]})
        assert board.post({"hop/5": ["undo"]}).cancel().state == "cancelled"
        erased = board.post({"other/1": 1}, key="erased")
        erased.wait()
        erased.erase()
        board.put("hop/6", ["undo"])
        mesh.run(2)
        [unposted] = mesh.client.tasks(tags={"key": "hop/6"})
        assert mesh.client.chain(unposted["trace"].split("-")[1]).cancel().state == "cancelled"
        mesh.run(40)
        with pytest.raises(Refused, match="has expired"):
            ended.status()
        assert pending(waiting.status()) == [("task", "hop", "hop/4")]
        mesh.answer(mesh.questions()[0]["id"], "yes")
        assert waiting.wait().tasks == 1
        mesh.run(40)
        assert chain_rows(mesh) == set()


def test_the_tasks_of_a_chain_are_listed_in_pages_and_its_rows_go_only_at_rest(monkeypatch):
    monkeypatch.setattr(answers, "TASKS_PER_PAGE", 1)
    monkeypatch.setattr(answers, "BARRIERS_LIMIT", 1)
    monkeypatch.setattr(rows, "WATCHED_LIMIT", 0)  # The wait has to rely on its timer.
    with TokenMesh(peers=1, agents=agent) as mesh:
        chain = mesh.client.board.post({f"hop/{n}": ["sleep", 2] for n in range(5)})
        leaders, chain_id = mesh.service("peer-1").host.leaders, bytes.fromhex(chain.id)
        partitions, tasks = range(mesh.world.layout.count), []

        def ask(partition, request):
            asking = leaders.ask(partition, request, ChainTasks, is_write=True)
            return mesh.wait("peer-1", asking).tasks

        busy = mesh.peer("peer-1").core.tasks.view(chain.wait(1).pending[0].task).partition
        with pytest.raises(RefusedRequest, match="still at work"):
            ask(busy, ForgetChain(chain_id))
        assert chain.wait().state == "done"
        for partition in partitions:
            page = ("",)
            while page := ask(partition, ListChainTasks(chain_id, page[-1])):
                tasks += page
            ask(partition, ForgetChain(chain_id))
        mesh.run(1)
        assert (len(tasks), len(set(tasks))) == (5, 5)
        left = [key[: len(rows.KEYS)] for key in chain_rows(mesh)]
        assert sorted(each for each in left if each != rows.EXPIRIES) == [rows.TALLIES, rows.KEYS]
        with pytest.raises(Refused, match="UnknownChain"):
            chain.status()


def test_a_post_that_was_interrupted_holds_up_its_chain_and_then_fails_it(monkeypatch):
    monkeypatch.setattr(verdicts, "POSTING_MS", 3000)
    with TokenMesh(peers=1, agents=agent) as mesh:
        leaders = mesh.service("peer-1").host.leaders
        home = home_of(bytes(16), mesh.world.layout.count)

        def post(chain, **more):
            request = PostChain(chain, bytes(16), "", b"", **more)
            return mesh.wait("peer-1", leaders.ask(home, request, Posted, is_write=True))

        chain, start = mesh.client.chain(post(bytes(16)).chain.hex()), mesh.now
        assert pending(chain.wait(1)) == [("post", "", "")]
        assert [each.kind for each in chain.wait().failed] == ["Interrupted"]
        assert post(bytes(15) + b"x") == Posted(bytes(16), False)
        assert mesh.now - start > answers.CLAIM_MS / 1000 - 0.1
        post(bytes(16), vector=b"no vector", keys=("a/1", "𝄞" * 256))
        report = chain.wait()
        assert (report.state, report.written, report.is_cut) == ("done", ["a/1"], True)


def test_the_image_of_a_core_in_the_middle_of_waves_thaws():
    with TokenMesh(peers=1, agents=agent) as mesh:
        peer, run = mesh.peer("peer-1"), mesh.client.submit("join", entries={"hop/1": ["sleep", 3]})
        chain = bytes.fromhex(mesh.client.board.post({"hop/2": ["undo"]}).id)
        mesh.client.submit("turn", name="frozen")
        mesh.run(1)
        peer.submit(AwaitChain(1 << 40, chain, 5000, cancel_by="me"))
        injected = [peer.keyring, mesh.world.entropy, peer.disk.store, peer.disk.board]

        class Pickler(pickle.Pickler):
            dispatch_table = image._reducers()  # noqa: SLF001

            def reducer_override(self, it):
                names = [str(at) for at, each in enumerate(injected) if each == it]
                return (image.stand_in, (names[0],)) if names else NotImplemented

        Pickler(file := io.BytesIO(), image.PICKLE_PROTOCOL).dump(peer.core)
        thawed = image.thaw(file.getvalue(), {str(at): each for at, each in enumerate(injected)})
        thawed.tasks.check()
        assert thawed.tasks.deadline() == peer.core.tasks.deadline()
        assert run.result()[1] == "done"


def test_a_chain_waits_for_what_follows_from_the_writes_of_its_voters(dropped):
    panel = Agent("panel")

    @panel.on("motions/")
    async def put_to_vote(ctx: Context) -> None:
        dropped.update((Push, Delta))
        await ctx.decide(judge)

    @panel.skill
    async def judge(ctx: Context) -> bool:
        await ctx.board.put(f"remarks/{next(numbers)}", "fine")
        return True

    @panel.on("remarks/")
    def file(key: str) -> None:
        filed.append(key)

    numbers, filed = itertools.count(), []
    with TokenMesh(agents=panel) as mesh:
        chain = mesh.client.board.post({"motions/1": "adjourn"})
        assert chain.wait(10).state == "running"
        dropped.clear()
        report = chain.wait(60)
        assert report.state == "done"
        assert len(filed) == len(mesh.peers)
        assert report.written == ["motions/1", *sorted(filed)]


def test_a_child_that_is_called_after_a_wait_sees_what_the_chain_wrote(monkeypatch):
    joiner, reader = Agent("joiner"), Agent("reader")

    @joiner.workflow
    async def lead(ctx: Context) -> int:
        await (await ctx.board.post({"in/1": 1})).wait()
        ended.append(mesh.now)
        return await ctx.call("read")

    @joiner.on("in/")
    async def work(ctx: Context) -> None:
        began["work"] += 1
        await ctx.board.put("out/1", 7)

    @reader.skill
    async def read(ctx: Context) -> int:
        return await ctx.board.get("out/1", 0)

    def lagging(self, link, author, message, now):
        is_late = began["work"] and (not ended or mesh.now < ended[0] + 0.5)
        is_cut_off = is_late and self is mesh.peer("peer-3").core.board
        is_dropped = is_cut_off and type(message) in (Push, Delta)
        return () if is_dropped else receive(self, link, author, message, now)

    ended, receive = [], Blackboard.receive
    with TokenMesh(agents={"peer-1": joiner, "peer-3": reader}, patience=30) as mesh:
        monkeypatch.setattr(Blackboard, "receive", lagging)
        # As if peer-3 led no partition, so that no wave waits for its copy.
        monkeypatch.setattr(answers.ChainAnswers, "_copy", lambda *_: "")
        assert mesh.client.call("lead") == 7
