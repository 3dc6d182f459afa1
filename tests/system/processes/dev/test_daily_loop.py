"""`mesh dev` in a terminal: the manual's first page, and what goes wrong on an ordinary day."""

import json
import os
import shlex
import signal
import socket
import subprocess
import sys
import time
import urllib.request

import pytest

from mesh import TaskFailed
from tests.support.pages import blocks
from tests.support.paths import ROOT
from tests.support.processes.dev_terminal import PATIENCE_S, WITHOUT_SERVERS, DevTerminal

pytestmark = pytest.mark.processes

APP = """
import logging, os, pdb, resource, subprocess, time
from mesh import Agent, Context
import prompts

agent = Agent("app")

@agent.skill(inline=True)
async def prompt() -> str:
    return prompts.TEXT + os.environ.get("ENDING", "")

@agent.skill
def noisy(ctx: Context) -> str:
    import late
    print("key", ctx.secret("key"))
    logging.getLogger("shop").info("logged")
    ctx.log("noted", order=7)
    subprocess.run("echo from a child > /dev/stderr", shell=True)
    return late.TEXT

@agent.skill(timeout=2, retries=0, slots=2)
def plain(n: int) -> str:
    print('begun', n)
    breakpoint()
    text = prompts.TEXT
    return text

@agent.skill(retries=0)
def crashes() -> None:
    try:
        (lambda divisor: 1 / divisor)(0)
    except ZeroDivisionError:
        pdb.post_mortem()
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    os.abort()

@agent.skill(timeout=1, retries=0)
def blocks() -> None:
    time.sleep(600)

async def coroutine(n: int) -> str:
    breakpoint()
    return prompts.TEXT

@agent.workflow(timeout=4, retries=0)
async def steps(ctx: Context) -> str:
    limited = ctx.options(timeout=2, retries=0)
    return await limited.step(plain, 1) + await limited.step(coroutine, 2)

@agent.workflow(retries=0)
async def hangs(ctx: Context) -> None:
    await ctx.options(timeout=0.1, retries=0).step(time.sleep, 60)

@agent.workflow(retries=0)
async def waits(ctx: Context) -> str:
    breakpoint()
    await ctx.receive("go")
    return prompts.TEXT
"""


@pytest.fixture
def project(tmp_path):
    (tmp_path / "app.py").write_text(APP)
    (tmp_path / "prompts.py").write_text("TEXT = 'a'")
    return tmp_path


def test_the_first_page_of_the_manual_leads_from_a_bug_to_its_fix(tmp_path):
    files = [each.text for each in blocks(ROOT / "docs/start/first-agent.md") if each.file]
    app, with_bug, with_breakpoint, fixed, *_ = files
    (tmp_path / "app.py").write_text(app)
    (tmp_path / "prices.py").write_text(with_bug)
    with DevTerminal(tmp_path, "--port", "0", "--ui-port", "0", hidden=()) as dev:
        curl = shlex.split(dev.expect(r"curl .*\n")[0])
        answer = subprocess.check_output([*curl, "--silent", "--noproxy", "*"])
        assert json.loads(answer)["result"] == "Hello, hello!"
        dev.expect(rf"\[greet {json.loads(answer)['task']}\] greeting hello\n")
        with dev.client() as client:
            with pytest.raises(TaskFailed, match="KeyError"):
                client.call("refund", item="tea")
            dev.expect(r"\[refund \S+\] +return PRICES\[key\]")
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with opener.open(dev.expect(r"see (\S+)\n")[1]) as page:
                assert page.status == 200

            dev.save("prices.py", with_breakpoint)
            run = client.submit("refund", item="tea")
            dev.debug("p key")
            dev.expect("'TEA'")
            dev.debug("\x1b[A.title()")
            dev.expect("'Tea'")
            dev.debug("q")
            with pytest.raises(TaskFailed, match="told to quit"):
                run.result(PATIENCE_S)

            dev.save("prices.py", fixed)
            assert client.call("refund", item="tea") == "refunded 4 for tea"
            task = client.submit("refund", item="teapot").id
            dev.expect(r"refunding teapot\n.*suspended")
        assert sys.platform != "linux" or len(list(dev.processes())) > 4
        dev.interrupt()

    with DevTerminal(tmp_path, "--port", "0", "--json", hidden=("nicegui",)) as dev:
        dev.expect("needs the extra `ui`")
        told = json.loads(dev.expect(r"\{.*\}\n")[0])
        assert told == {"ui": None, "gateway": told["gateway"], "token": curl[-1].split()[-1]}
        with dev.client() as client:
            client.send(task, "returned")
            assert client.handle(task).result(PATIENCE_S) == "refunded 30 for teapot"
        dev.expect(rf"{task}\] done")
        assert "refunding" not in dev.text
        dev.process.kill()
        dev.expect_no_process()


@pytest.mark.slow
def test_every_imported_file_and_the_variables_are_followed(project):
    (project / "prompts.py").write_text("from texts import TEXT")
    (project / "late.py").write_text("TEXT = 'x'")
    with DevTerminal(project) as dev:
        dev.expect(r"No module named 'texts'\n(?s:.*)fix it, and save")
        dev.save("texts.py", "TEXT = 'a'")
        with dev.client() as client:
            dev.save("texts.py", "TEXT = 'b", then=r"SyntaxError.*\n.*old code keeps running")
            assert client.call("prompt") == "a"
            dev.save("texts.py", "print('stuck'); breakpoint()", then=r"stuck\n(?s:.*)\(Pdb\)")
            dev.save("texts.py", "TEXT = 'b'")
            dev.save(".env", "ENDING=!\nMESH_SECRET_KEY=opensesame\n")
            assert client.call("prompt") == "b!"
            assert client.call("noisy") == "x"
            for line in (r"key \[secret key\]", "INFO shop: logged", "INFO noted order=7"):
                dev.expect(rf"\[noisy \S+\] {line}\n")
            dev.save("late.py", "TEXT = 'y'")
            assert "from a child\n" in dev.text
            assert client.call("noisy") == "y"
            dev.save(".env", "")
            dev.save("app.py", APP.replace("def prompt()", "def prompt(new: int)"))
            assert client.call("prompt", new=1) == "b"
            peer = client.ask("status")["pid"]
        os.kill(peer, signal.SIGKILL)
        dev.expect("was started again")
        dev.save("texts.py", "TEXT = 'c'")
        with dev.client() as client:
            assert client.call("prompt", new=1) == "c"
    dev.expect_no_process()  # The terminal was closed.


@pytest.mark.slow
def test_paused_handlers_outlast_timeouts_reloads_and_each_other(project):
    with DevTerminal(project) as dev:
        dev.expect("ready: ")
        with dev.client() as client:
            suspended = client.submit("waits")
            dev.debug("where")
            dev.expect(r"where\n> \S+app.py")
            dev.debug("c")
            dev.expect("suspended")

            first = client.options(exclusive="key").submit("plain", n=1)
            dev.expect("paused")
            second = client.submit("plain", n=2)
            dev.expect("begun 2")
            dev.save("prompts.py", "TEXT = 'b'")
            assert client.call("prompt") == "b"
            time.sleep(13)  # This is longer than an exclusive key's lease.
            dev.debug("p n * 111")
            dev.expect("\n111\n")
            dev.debug("return")
            dev.debug("n")  # This step leaves the handler.
            dev.expect(rf"{second.id}\] paused")
            dev.debug("c")
            assert [first.result(PATIENCE_S), second.result(PATIENCE_S)] == ["a", "a"]

            client.send(suspended.id, "go")
            assert suspended.result(PATIENCE_S) == "b"

            run = client.submit("steps")
            for function in ("plain", "coroutine"):
                dev.expect(rf"\){function}\(\)")
                time.sleep(5)
                dev.debug("c")
            assert run.result(PATIENCE_S) == "bb"
            with pytest.raises(TaskFailed, match="did not end within"):
                client.call("hangs")

            task = client.submit("waits").id
            dev.expect(rf"{task}\] paused")
        dev.interrupt()
    with DevTerminal(project) as dev:
        dev.expect(rf"{task}\] paused")
        dev.process.kill()
    with DevTerminal(project) as dev:
        dev.expect(rf"{task}\] paused")
        dev.interrupt()


@pytest.mark.slow
def test_a_handler_that_cannot_report_its_own_end_is_shown(project):
    with DevTerminal(project) as dev:
        dev.expect("ready: ")
        with dev.client() as client:
            client.call("prompt")
            task = client.submit("crashes").id
            dev.debug("p divisor + 111")
            dev.expect("\n111\n")
            dev.debug("c")
            dev.expect(rf"{task}\] attempt ended with its worker")
            client.call("prompt")  # The timeout must not pass while the new worker starts.
            task = client.submit("blocks").id
            dev.expect(rf"{task}\] told to stop: timeout")
            dev.expect(rf"{task}\] attempt ended with its worker")
        assert " in crashes\n" in dev.text
        assert dev.text.count("ended with its worker process") == 2


@pytest.mark.slow
def test_what_is_missing_or_taken_is_named(project):
    def refused(why, *words):
        with DevTerminal(project, *words) as other:
            other.expect(why)
            assert other.process.wait(PATIENCE_S) == 2

    def mesh(*words):
        command = [sys.executable, "-m", "mesh.cli", *words, "--dir", project / ".mesh"]
        subprocess.run(command, check=True)

    mesh("up", "--detach")
    try:
        refused("a mesh already runs")
    finally:
        mesh("down")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        refused("try another --port", "--port", str(taken.getsockname()[1]))
    (project / ".env").write_text("ENDING=!")
    hidden = (*WITHOUT_SERVERS, "watchfiles", "dotenv", "debugpy")
    with DevTerminal(project, "--debug-port", "0", hidden=hidden) as dev:
        dev.expect("ready: ")
        extras = ("devtools", "ui", "gateway")
        assert [dev.text.count(f"stigmesh[{extra}]") for extra in extras] == [3, 1, 1]
        refused(f"already runs in .*pid {dev.process.pid}")
        dev.save("prompts.py", "TEXT = 'b'")
        with dev.client() as client:
            assert client.call("prompt") == "b"
        mesh("down")
        dev.expect("stopped: ")


class Editor:
    """A client of the Debug Adapter Protocol."""

    def __init__(self, port):
        with socket.create_connection(("127.0.0.1", port), PATIENCE_S) as connection:
            self.file = connection.makefile("rwb")
        self._number, self._unread = 0, []

    def send(self, command, **arguments):
        self._number += 1
        request = {"seq": self._number, "type": "request", "command": command}
        data = json.dumps(request | {"arguments": arguments}).encode()
        self.file.write(b"Content-Length: %d\r\n\r\n%s" % (len(data), data))
        self.file.flush()
        return self._number

    def wait(self, key, value):
        while not (found := [each for each in self._unread if each.get(key) == value]):
            size = int(self.file.readline().split()[1])
            self._unread.append(json.loads(self.file.read(size + 2)))
        self._unread.remove(found[0])
        assert found[0].get("success", True), found
        return found[0].get("body")

    def ask(self, command, **arguments):
        return self.wait("request_seq", self.send(command, **arguments))

    def attach(self, file, line):
        self.ask("initialize", adapterID="debugpy", pathFormat="path", linesStartAt1=True)
        attaching = self.send("attach", justMyCode=True)
        self.wait("event", "initialized")
        self.ask("setBreakpoints", source={"path": str(file)}, breakpoints=[{"line": line}])
        self.ask("configurationDone")
        self.wait("request_seq", attaching)

    def value_at_stop(self, expression):
        self.thread = self.wait("event", "stopped")["threadId"]
        frame = self.ask("stackTrace", threadId=self.thread)["stackFrames"][0]
        return self.ask("evaluate", expression=expression, frameId=frame["id"])["result"]


@pytest.mark.slow
def test_an_editor_stays_attached_across_reloads(project):
    line = APP[: APP.index("return prompts.TEXT +")].count("\n") + 1
    with DevTerminal(project, "--debug-port", "0") as dev:
        port = int(dev.expect(r"debugger +127.0.0.1:(\d+)\n")[1])
        editor = Editor(port)
        with editor.file, dev.client() as client:
            editor.attach(project / "app.py", line)
            run = client.submit("plain", n=7)
            assert editor.value_at_stop("n") == "7"
            dev.save("prompts.py", "TEXT = 'b'", then="when you continue")
            time.sleep(6)
            editor.ask("continue", threadId=editor.thread)
            assert run.result(PATIENCE_S) == "a"
            dev.expect("reloaded")
            run = client.submit("prompt")
            assert editor.value_at_stop("prompts.TEXT") == "'b'"
            editor.ask("disconnect")
            assert run.result(PATIENCE_S) == "b"
        dev.expect("has detached")
        editor = Editor(port)
        with editor.file, dev.client() as client:
            editor.attach(project / "app.py", line)
            client.submit("prompt")
            assert editor.value_at_stop("prompts.TEXT") == "'b'"
            dev.interrupt()
        assert "Traceback" not in dev.text
