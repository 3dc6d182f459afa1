"""`mesh.embedded` in tests, scripts, notebooks and web servers."""

import asyncio
import contextlib
import json
import logging
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
from urllib.request import ProxyHandler, build_opener

import anyio
import psutil
import pytest

import mesh
from mesh import Agent, Context
from mesh.local.ipc.discovery import is_running, read_mesh, running_pid
from mesh.local.ownership import Ownership
from tests.support.processes import fork_server
from tests.support.processes.rig import PATIENCE_S, until

SHOP = """
import os, pathlib, sys, time
import mesh

agent = mesh.Agent("shop")

def mark(name):
    print(name, flush=True)
    while pathlib.Path(name).exists():
        time.sleep(0.01)
    return name

@agent.workflow(retries=0)
async def order(ctx: mesh.Context) -> list[str]:
    return [await ctx.step(mark, name) for name in ("charge", "pack", "ship")]
"""
SCRIPT = f"""{SHOP}
with mesh.embedded(agent, dir="state", drain=60) as client:
    run = client.options(key="order-1").submit("order")
    for line in sys.stdin:
        print(eval(line), flush=True)
"""
SERVER = f"""{SHOP}
import contextlib, fastapi

@contextlib.asynccontextmanager
async def lifespan(app):
    async with mesh.embedded(agent, dir="state") as client:
        os.write(1, b"up\\n")
        yield {{"mesh": client}}

app = fastapi.FastAPI(lifespan=lifespan)

@app.get("/")
async def buy(request: fastapi.Request):
    return await request.state.mesh.call("order")
"""
DONE = ["charge", "pack", "ship"]


def processes_of(folder):
    every = psutil.process_iter(["cmdline"])
    return [each for each in every if str(folder) in (each.info["cmdline"] or ())]


def command(folder, *words):
    words = [sys.executable, "-m", "mesh.cli", *words, "--dir", str(folder), "--json"]
    return json.loads(subprocess.check_output(words).splitlines()[-1])


def fetch(url):
    with build_opener(ProxyHandler({})).open(url, timeout=PATIENCE_S) as answer:
        return answer.read().decode()


def echoing(name="echoer", loop="asyncio"):
    agent = Agent(name, loop=loop)

    @agent.skill
    def echo(text: str) -> list:
        return [text, os.getpid()]

    @agent.workflow
    async def relay(ctx: Context, text: str) -> list:
        return await ctx.call("echo", text=text)

    return agent


@pytest.fixture(scope="module", autouse=True)
def forking():
    """This process's meshes are forked from a warm server. Scripts start new interpreters."""
    with fork_server.forking():
        yield


@pytest.fixture
def folder(tmp_path):
    yield tmp_path / "state"
    until(lambda: not processes_of(tmp_path / "state"), "the mesh to end")


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    folder = tmp_path_factory.mktemp("state")
    with mesh.embedded(dir=folder):
        yield folder
    assert not is_running(folder)


@pytest.fixture
def python(folder):
    """Start Python beside the mesh folder, where ``app.py`` has the given source."""

    def start(source, *words, **options):
        (folder.parent / "app.py").write_text(source)
        options |= {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "cwd": folder.parent}
        process = subprocess.Popen([sys.executable, *(words or ["app.py"])], text=True, **options)
        exits.enter_context(process)
        exits.callback(process.terminate)
        return process

    with contextlib.ExitStack() as exits:
        yield start


def lines(process, count):
    return [process.stdout.readline().strip() for _ in range(count)]


def evaluate(script, expression):
    print(expression, file=script.stdin, flush=True)
    return lines(script, 1)[0]


def test_handlers_run_in_this_process_and_their_threads_end_with_the_block(shared):
    with mesh.embedded(echoing(), dir=shared) as client:
        assert client.call("relay", text="a") == ["a", os.getpid()]
        assert command(shared, "call", "echo", "text=b")["result"] == ["b", os.getpid()]
    before = set(threading.enumerate())
    with mesh.embedded(echoing(), dir=shared) as client:
        client.call("relay", text="a")
    until(lambda: set(threading.enumerate()) <= before, "the threads to end")


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_a_cancelled_async_block_withdraws_its_agents(shared, loop):
    async def main():
        with anyio.CancelScope() as scope:
            async with mesh.embedded(echoing(loop=loop), dir=shared) as client:
                assert await client.call("relay", text="a") == ["a", os.getpid()]
                scope.cancel()
                await anyio.sleep_forever()

    anyio.run(main, backend=loop)
    with mesh.Client(shared) as client, pytest.raises(mesh.Refused, match="no live peer hosts"):
        client.call("echo", text="a")


def test_a_cell_that_runs_again_replaces_its_agent_under_a_running_loop(shared):
    cell = """
agent = mesh.Agent("cell")
@agent.workflow
async def answer(ctx: mesh.Context, {0}: int) -> list:
    return [await ctx.step(lambda: {0} * {1}), id(asyncio.get_running_loop())]
client = mesh.embedded(agent, dir=folder).start()
handles.append(client.submit("answer", {0}=1))
handles[-1].result()
"""
    names = {"__name__": "__main__", "mesh": mesh, "asyncio": asyncio}
    names |= {"folder": shared, "handles": []}

    async def kernel():
        for number, argument in enumerate("xxy"):
            exec(compile(cell.format(argument, number), f"<cell {number}>", "exec"), names)

    try:
        asyncio.run(kernel())
        values, loops = zip(*(each.result() for each in names["handles"]), strict=True)
    finally:
        mesh.embedded(dir=shared).stop()
    assert values == (0, 1, 2)
    assert len(set(loops)) == 1


def test_the_first_event_and_the_first_write_reach_their_handlers(shared):
    agent, seen = Agent("listener"), []

    @agent.subscribe("news", name="reader")
    async def read(ctx: Context, text: str) -> None:
        seen.append(text)

    @agent.on("notes/", name="watcher")
    async def watch(ctx: Context, key: str, value: str) -> None:
        seen.append(value)

    with mesh.embedded(agent, dir=shared) as client:
        client.publish("news", {"text": "event"})
        client.board.put("notes/1", "write")
        until(lambda: sorted(seen) == ["event", "write"], "both handlers")


def test_a_handler_that_uses_the_client_gives_its_own_slot_back(shared):
    agent = Agent("counter")

    @agent.skill(slots=1)
    def count(n: int) -> int:
        return n and 1 + client.call("count", n=n - 1)

    with mesh.embedded(agent, echoing(), dir=shared) as client:
        assert client.submit("count", n=2).result(PATIENCE_S) == 2


def test_no_task_fails_or_runs_twice_when_its_hosts_come_and_go(shared):
    agent, ran = Agent("busy"), []

    @agent.skill(retries=0)
    async def work(n: int) -> None:
        ran.append(n)
        await asyncio.sleep(0.002)

    handles = []
    with mesh.Client(shared) as client:
        for _ in range(5):
            with mesh.embedded(agent, dir=shared):
                handles += client.submit_many("work", [{"n": len(handles) + n} for n in range(20)])
        with mesh.embedded(agent, dir=shared):
            for handle in handles:
                handle.result(PATIENCE_S)
    assert sorted(ran) == list(range(100))


def test_both_programs_are_warned_of_other_code_under_one_name(shared, caplog, monkeypatch):
    # Other tests have left unfinished work in this mesh.
    monkeypatch.setattr(logging.getLogger("mesh.embedded.notices"), "disabled", True)
    edited = Agent("echoer")

    @edited.skill
    def echo(text: str) -> list:
        return []

    with mesh.embedded(echoing(), dir=shared):
        with mesh.embedded(echoing(), dir=shared):
            assert not caplog.messages
        for rival, skills in [(edited, "echo@1"), (echoing("other"), "echo@1, relay@1")]:
            caplog.clear()
            with mesh.embedded(rival, dir=shared):
                until(lambda: len(caplog.messages) == 2, "both warnings")
            assert all(f"calls of {skills} may run other code" in it for it in caplog.messages)
            assert f"agent {rival.name} of {__file__}" in caplog.text


ANSWERING = """
import sys, mesh
agent = mesh.Agent("NAME")

@agent.skill
def answer() -> str:
    return "TEXT"

try:
    with mesh.embedded(*[agent] * HOSTS, dir=sys.argv[1]) as client:
        print("up", flush=True)
        for line in sys.stdin:
            try:
                print(client.call(eval(line)), flush=True)
            except mesh.Refused as error:
                print(error, flush=True)
except mesh.Refused as error:
    print(error, flush=True)
"""


@pytest.fixture
def answering(shared, tmp_path):
    """Starts a script, and returns its first line and a function that makes it call something."""

    def start(file, name="app", hosts=True):
        path = tmp_path / file
        path.parent.mkdir(exist_ok=True)
        text = ANSWERING.replace("NAME", name).replace("TEXT", file).replace("HOSTS", str(hosts))
        path.write_text(text)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        child = stack.enter_context(subprocess.Popen([sys.executable, path, shared], **pipes))

        def call(skill):
            print(skill, file=child.stdin, flush=True)
            return child.stdout.readline().strip()

        return child.stdout.readline().strip(), call

    with contextlib.ExitStack() as stack:
        yield start


def test_a_skill_is_not_called_while_another_script_hosts_its_name(answering):
    (_, first), (_, second) = answering("first.py"), answering("second.py")
    assert "second.py (pid" in first("answer")
    assert "first.py (pid" in second("answer")
    assert "first.py (pid" in second("'answer'")
    assert answering("client.py", hosts=False)[1]("'answer'") in ("first.py", "second.py")


def test_a_script_that_calls_its_function_keeps_other_scripts_out(answering):
    _, first = answering("first.py")
    assert first("answer") == "first.py"
    assert "first.py (pid" in answering("second.py", "other")[0]
    assert answering("stub.py", hosts=False)[1]("answer") == "first.py"
    assert first("answer") == "first.py"


@pytest.mark.parametrize(
    "how", [("1/app.py", "renamed"), ("1/app.py", "app", False), ("2/app.py",)], ids=str
)
def test_further_processes_clients_and_new_releases_of_a_script_are_not_refused(answering, how):
    _, old = answering("1/app.py")
    assert old("answer") == "1/app.py"
    said, call = answering(*how)
    assert said == "up"
    assert {call("answer"), old("answer")} <= {"1/app.py", "2/app.py"}


def test_mistakes_are_explained(shared, tmp_path):
    other = Agent("other")

    @other.skill
    def echo(number: int) -> int:
        return number

    (tmp_path / "mesh.json").write_text("{")
    with mesh.embedded(echoing(), dir=shared) as client:
        for agents, folder, error, text in [
            ([other], shared, mesh.Refused, "declared twice, differently"),
            ([other, echoing()], shared, ValueError, "two agents have a skill echo"),
            ([other, "state"], shared, TypeError, "takes agents, not str"),
            ([other], tmp_path / "mesh.json", mesh.NoPeer, "cannot use .* for a mesh"),
            ([other], tmp_path, mesh.NoPeer, "cannot read .*mesh.json"),
        ]:
            with pytest.raises(error, match=text), mesh.embedded(*agents, dir=folder):
                pass
        assert client.call("echo", text="a")[0] == "a"


def test_a_killed_peer_is_started_again_and_the_old_attempt_is_cancelled(shared):
    agent, seen = Agent("patient"), []

    @agent.skill
    async def wait() -> None:
        seen.append("began")
        try:
            await asyncio.sleep(3600 if len(seen) == 1 else 0)
        finally:
            seen.append("ended")

    with mesh.embedded(agent, dir=shared) as client:
        handle = client.submit("wait")
        until(lambda: seen, "the attempt")
        os.kill(running_pid(shared / "peers/peer-1"), signal.SIGKILL)
        handle.result(2 * PATIENCE_S)
    assert seen == ["began", "ended"] * 2


def test_without_agents_a_killed_peer_is_started_again_too(shared):
    peer = shared / "peers/peer-1"
    with mesh.embedded(dir=shared) as client:
        os.kill(killed := running_pid(peer), signal.SIGKILL)
        until(lambda: running_pid(peer) not in (None, 0, killed), "another peer")
        assert client.ask("status")["pid"] == running_pid(peer)


def test_a_peer_that_starts_on_a_full_disk_and_stops_at_once_is_explained(folder, monkeypatch):
    def stop(socket):
        os.kill(running_pid(folder / "peers/peer-1"), signal.SIGKILL)
        until(lambda: not is_running(folder), "the peer's end")

    monkeypatch.setattr("mesh.local.ownership.ROOM_BYTES", 2**62)
    monkeypatch.setattr("mesh.embedded_mesh.await_subscriptions", stop)
    with pytest.raises(mesh.NoPeer, match="its disk is full"):
        mesh.embedded(dir=folder).start()


def test_a_killed_script_resumes_although_its_forked_child_lives_on(folder, python):
    (folder.parent / "protocols.py").write_text("raise ImportError('the user has this name')")
    (folder.parent / "pack").touch()
    first = python(SCRIPT)
    assert lines(first, 2) == ["charge", "pack"]
    evaluate(first, "os.fork() or os._exit(len(os.read(0, 1)))")
    first.kill()
    until(lambda: not processes_of(folder), "the mesh to end")
    (folder.parent / "pack").unlink()
    output, _ = python(SCRIPT).communicate("run.result(30)\n")
    assert output.splitlines() == ["pack", "ship", str(DONE)]
    assert not is_running(folder)


def test_a_process_that_a_handler_forks_can_call_the_mesh(shared, python):
    source = f"""{SHOP}
import multiprocessing

def buy():
    return client.call("order")

@agent.skill(retries=0)
def forks() -> list:
    with multiprocessing.get_context("fork").Pool(1) as pool:
        return pool.apply_async(buy).get({PATIENCE_S})

with mesh.embedded(agent, dir={str(shared)!r}) as client:
    print(client.call("forks"))
"""
    assert python(source).communicate()[0].splitlines()[-1] == str(DONE)


def test_a_daemons_signals_and_closed_streams_do_not_reach_its_peer(folder, python):
    source = """
import os, signal, sys, mesh
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
sys.stdin = sys.stderr = None
commands = os.dup(0)
os.close(0)
with mesh.embedded(dir="state"):
    print("up", flush=True)
    os.read(commands, 1)
"""
    assert lines(python(source), 1) == ["up"]
    os.kill(running_pid(folder / "peers/peer-1"), signal.SIGTERM)
    until(lambda: not is_running(folder), "the peer to stop")


def test_the_first_process_hands_its_run_to_one_that_stays(folder, python):
    (folder.parent / "pack").touch()
    first = python(SCRIPT)
    assert lines(first, 2) == ["charge", "pack"]
    peer = running_pid(folder / "peers/peer-1")
    first.stdin.close()
    until(lambda: not command(folder, "peers")["skills"], "its goodbye")
    second = python(SCRIPT)
    evaluate(second, "os.unlink('pack')")
    assert (first.wait(), first.stdout.read()) == (0, "")
    assert running_pid(folder / "peers/peer-1") == peer
    assert second.communicate("run.result(30)\n")[0].splitlines()[-1] == str(DONE)


@pytest.mark.slow
def test_uvicorn_workers_that_start_at_once_share_a_mesh_with_the_web_ui(folder, python):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        words = "-m uvicorn app:app --workers 3 --timeout-worker-healthcheck 120 --fd"
        server = python(
            SERVER, *words.split(), str(listener.fileno()), pass_fds=[listener.fileno()]
        )
        assert lines(server, 3) == ["up"] * 3
        assert json.loads(fetch(f"http://127.0.0.1:{listener.getsockname()[1]}/")) == DONE
    assert len(processes_of(folder)) == 2
    plain = {name: value for name, value in os.environ.items() if "PYTEST" not in name}
    ui = python(SERVER, "-m", "mesh.cli", "ui", "--dir=state", "--port=0", "--json", env=plain)
    assert "Runs" in fetch(json.loads(lines(ui, 1)[0])["url"])
    server.terminate()
    server.wait()
    assert not is_running(folder)


@pytest.mark.slow
def test_the_folder_and_its_agent_move_to_several_peers_and_back(folder, python):
    (folder.parent / "pack").touch()
    first = python(SCRIPT)
    lines(first, 2)
    first.kill()
    until(lambda: not processes_of(folder), "the mesh to end")
    (folder.parent / "pack").unlink()
    (shop := folder.parent / "shop.py").write_text(SHOP)
    command(folder, "up", "-n", "3", "--agents", str(shop), "--detach")
    try:
        with mesh.embedded(dir=folder) as client:
            assert client.options(key="order-1").call("order") == DONE
        with Ownership(folder) as guest:
            for number in "123":
                os.kill(running_pid(folder / f"peers/peer-{number}"), signal.SIGKILL)
            until(lambda: not is_running(folder), "the peers to end")
            assert not guest.revive()
    finally:
        command(folder, "down")
    with mesh.embedded(echoing(), dir=folder) as client:
        assert client.call("relay", text="a")[0] == "a"
    assert not is_running(folder)


@pytest.mark.slow
def test_a_notebook_starts_afresh_after_its_folder_was_deleted(folder):
    running = mesh.embedded(echoing(), dir=folder)
    try:
        running.start().board.put("old", 1)
        # The running peer may add a file to a folder that is being emptied.
        until(lambda: shutil.rmtree(folder, ignore_errors=True) or not folder.exists(), "it to go")
        assert running.start().board.get("old") is None
    finally:
        running.stop()


@pytest.mark.slow
def test_a_stream_outlasts_a_frozen_peer(tmp_path, monkeypatch):
    agent, thawed = Agent("a"), threading.Event()

    @agent.skill
    def count():
        yield 1
        thawed.wait(PATIENCE_S)
        yield 2

    with mesh.embedded(agent, dir=tmp_path) as client:
        parts = client.submit("count").parts()
        assert next(parts) == 1
        monkeypatch.setattr("mesh.client.transport.FAIL_OVER_S", 0.5)
        monkeypatch.setattr(client, "_patience", 12)
        peer = psutil.Process(
            running_pid((tmp_path / read_mesh(tmp_path).peers[0].pid_file).parent)
        )
        peer.suspend()
        threading.Timer(14, lambda: (peer.resume(), thawed.set())).start()
        assert list(parts)[-1] == 2


def test_a_copy_is_refused_beside_its_original_and_goes_on_once_that_is_gone(tmp_path):
    original, copy = tmp_path / "original", tmp_path / "copy"
    with mesh.embedded(dir=original) as client:
        client.board.put("kept", 1)
    shutil.copytree(original, copy, symlinks=True)
    with pytest.raises(mesh.NoPeer, match="is a copy of"), mesh.embedded(dir=copy):
        pass
    assert not is_running(copy)
    shutil.rmtree(original)
    with mesh.embedded(dir=copy) as client:
        assert client.board.get("kept") == 1
