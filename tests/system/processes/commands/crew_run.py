"""Runs the crew of docs/examples, and reports what its repository and a person saw.

    unshare -rnp --fork … python -m tests.system.processes.commands.crew_run FOLDER

That sends tasks to OpenCode, has Codex take them over MCP, and kills both of them and a peer. The
agents have their own clones, and reach the mesh only with tokens.
"""

import contextlib
import http.server
import json
import os
import queue
import runpy
import shlex
import shutil
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

import psutil

from tests.support.gateway.serving import served
from tests.support.paths import ROOT
from tests.support.processes.commands import git
from tests.support.processes.rig import local_mesh
from tests.system.processes.commands.launching import offered
from tests.system.processes.commands.scripted_coder import configure

CREW = ROOT / "docs/examples/crew"
SCRIPT = runpy.run_path(str(CREW / "scripted_model.py"))
CODER = [sys.executable, str(CREW / "coder.py")]
LONGEST_S = 480
EDIT = "import sys; p, a, b = sys.argv[1:]; t = open(p).read(); open(p, 'w').write(t.replace(a, b))"


def shell_command(edit):
    return shlex.join([sys.executable, "-c", EDIT, edit["path"], edit["old"], edit["new"]])


def events(*items):
    return "text/event-stream", "".join(f"data: {json.dumps(each)}\n\n" for each in items)


class Model(SCRIPT["Handler"]):
    """The example's model, also for Codex and OpenCode. It can have its caller killed."""

    def reply(self, request):
        if self.path.endswith("/responses"):
            return self.reply_to_codex(request)
        if not request.get("stream"):
            return super().reply(request)
        move = self.move(request) if request.get("tools") else "A title"
        if not isinstance(move, str):
            move = "bash", {"command": shell_command(move[1]), "description": "Edits the file"}
        end = {
            "index": 0,
            "delta": {},
            "finish_reason": "stop" if isinstance(move, str) else "tool_calls",
        }
        return events(
            {"choices": [{"index": 0, "delta": SCRIPT["message_of"](move)}]},
            {"choices": [end], "usage": {"prompt_tokens": 100, "completion_tokens": 10}},
        )

    def reply_to_codex(self, request):
        outputs = [it["output"] for it in request["input"] if "output" in it]
        results = [it if isinstance(it, str) else " ".join(p["text"] for p in it) for it in outputs]
        move = self.unless_killed(SCRIPT["next_move"]("from the queue fix", results))
        if isinstance(move, str):
            content = [{"type": "output_text", "text": move}]
            item = {"type": "message", "role": "assistant", "content": content}
        else:
            name, arguments = move
            item = {
                "type": "function_call",
                "call_id": name,
                "name": name,
                "namespace": "mcp__mesh",
            }
            if name == "edit":
                item = {"type": "function_call", "call_id": name, "name": "exec_command"}
                arguments = {"cmd": shell_command(arguments)}
            item["arguments"] = json.dumps(arguments)
        usage = {"input_tokens": 100, "output_tokens": 10, "total_tokens": 110}
        return events(
            {"type": "response.output_item.done", "item": item},
            {"type": "response.completed", "response": {"id": "r", "usage": usage}},
        )

    def move(self, request):
        move = super().move(request)
        is_taker = any("work_take" in it["function"]["name"] for it in request.get("tools", ()))
        return move if is_taker and isinstance(move, str) else self.unless_killed(move, is_taker)

    def unless_killed(self, move, is_taker=True):
        """Have each agent killed once, after it has edited a file and before it has reported."""
        who = "taker" if is_taker else "sent"
        is_due = move[0] == "work_finish" if is_taker else move == "I have fixed it."
        if is_due and (killed := self.server.to_kill.pop(who, None)):
            self.server.victims.put((who, killed))
            killed.wait(LONGEST_S)
        return move

    def handle(self):
        with contextlib.suppress(ConnectionError):
            super().handle()


def kill(processes):
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.kill()


class Taker:
    """Starts the agent that takes tasks whenever one is ready, as its user would."""

    def __init__(self, words, cwd, environ):
        self.how = {"args": words, "cwd": cwd, "env": os.environ | environ}
        self.process = None

    def wake(self):
        if self.process is None or self.process.poll() is not None:
            self.process = subprocess.Popen(**self.how, stdin=subprocess.DEVNULL, stdout=2)

    def kill(self):
        if self.process is not None and self.process.poll() is None:
            top = psutil.Process(self.process.pid)
            kill([top, *top.children(recursive=True)])
            self.process.wait()


def agents(home, gateway, *, are_real):
    """Return the options and the command of the agent that is sent tasks, and the other's words."""
    server = [sys.executable, "-m", "mesh.cli", "mcp", "--tools", "work", "--url", gateway]
    if not are_real:
        return ["--result", "answer", "--tokens", "usage"], CODER, [*CODER, *server]
    with (home / ".codex/config.toml").open("a") as file:
        file.write(
            f"[mcp_servers.mesh]\ncommand = {json.dumps(server[0])}\n"
            f"args = {json.dumps(server[1:])}\nrequired = true\nstartup_timeout_sec = 60\n"
            'env_vars = ["MESH_TOKEN", "PYTHONPATH", "XDG_STATE_HOME"]\n'
            'default_tools_approval_mode = "approve"\n'
        )
    options = ["--output", "jsonl", "--result", "part.text", "--tokens", "part.tokens"]
    codex = ["codex", "exec", "--ephemeral", "--sandbox", "workspace-write"]
    codex += ["--add-dir", os.environ["XDG_STATE_HOME"], "Take one task from the queue fix."]
    return options, ["opencode", "run", "--format", "json"], codex


def repositories(home):
    shop = shutil.copytree(CREW / "shop", home / "shop", ignore=shutil.ignore_patterns("__*"))
    git(shop, "init", "--quiet", "--initial-branch=main")
    git(shop, "add", ".")
    git(shop, "commit", "--quiet", "--message=Open the shop")
    git(home, "clone", "--bare", "shop", "origin.git")
    for name in ("ann", "bob"):
        git(home, "clone", "origin.git", name)


def run_crew(home, setenv, *, peers, kills=False, are_real=False):
    repositories(home)
    (home / "state").mkdir()
    with contextlib.ExitStack() as stack:
        model = stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Model))
        model.to_kill = {who: threading.Event() for who in ("sent", "taker") if kills}
        model.victims = queue.SimpleQueue()
        threading.Thread(target=model.serve_forever, daemon=True).start()
        stack.callback(model.shutdown)
        url = f"http://127.0.0.1:{model.server_port}"
        if are_real:
            configure(home, url)
        setenv("CREW_MODEL", f"scripted@{url}/v1")
        setenv("CREW_REPO", str(home / "origin.git"))
        setenv("CREW_LEASE", "20s" if kills else "30m")
        setenv("XDG_STATE_HOME", str(home / "state"))
        setenv("PYTHONPATH", str(ROOT))
        mesh = stack.enter_context(local_mesh(home, peers, [str(CREW / "crew.py")]))
        client = stack.enter_context(mesh.client())
        gateway = stack.enter_context(served(mesh.path))
        options, command, words = agents(home, gateway.url, are_real=are_real)
        options += ["--worktree", "--stdin", "prompt", "--reserve", "tokens=5000"]
        ann = client.tokens.invite_workers("ann", skills="code").token
        offer = stack.enter_context(
            offered(None, "code", *options, command=command, token=ann, cwd=home / "ann")
        )
        bob = client.tokens.create("coder-bob", skills=()).token
        taker = Taker(words, home / "bob", {"MESH_TOKEN": bob})
        stack.callback(taker.kill)
        bugs = json.loads((CREW / "backlog.json").read_text())
        run = client.options(budget={"tokens": 100_000}).submit("work_off", bugs=bugs)
        seen, until = {"asked": [], "killed": []}, time.monotonic() + LONGEST_S
        while (task := client.task(run.id))["state"] in ("accepted", "running", "waiting"):
            assert time.monotonic() < until, client.tasks()
            if client.list_work("fix")["ready"]:
                taker.wake()
            for question in client.questions():
                seen["asked"].append(question["question"])
                client.answer(question["id"], "yes")
            while not model.victims.empty():
                who, killed = model.victims.get()
                seen["killed"].append(who)
                if who == "taker":
                    taker.kill()
                else:
                    kill_command(offer, command)
                    mesh.kill(offer.peer)
                    mesh.up()
                killed.set()
            time.sleep(0.2)
    git(home, "clone", "origin.git", "result")
    checks = [sys.executable, "checks.py"]
    checked = subprocess.run(
        checks, cwd=home / "result", capture_output=True, text=True, check=False
    )
    return seen | {
        "ends": task["result"] or task["error"],
        "tokens": task["spent"]["tokens"],
        "log": git(home / "result", "log", "--reverse", "--format=%s").splitlines(),
        "failures": checked.stderr,
    }


def kill_command(offer, command):
    """Kill the coding agent under `mesh offer`, but not the guard, which is its parent."""
    found = []
    for process in psutil.Process(offer.pid).children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):
            if process.cmdline()[-1:] == command[-1:] and not process.children():
                found.append(process)
    assert found, "the agent is waiting for the model"
    kill(found)


if __name__ == "__main__":
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "only loopback may be in reach"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    told = run_crew(Path(sys.argv[1]), os.environ.__setitem__, peers=4, kills=True, are_real=True)
    print(json.dumps(told))
