"""Two hosts with 400 ms of round trip between them, imitated by proxies on loopback."""

import contextlib
import socket
from functools import partial

import pytest
import trio

from mesh.runtime.process.serve_file import Serving
from tests.support.processes.rig import LocalMesh, start_serving, until
from tests.support.processes.slow_proxy import proxy

AGENT = """
from mesh import Agent

agent = Agent("far")

@agent.skill
def double(number: int) -> int:
    return 2 * number
"""


async def far_away(nursery):
    ports = {}
    for name in ("door", "data"):
        with socket.create_server(("127.0.0.1", 0)) as free:
            ports[name] = free.getsockname()[1]
            serve = partial(trio.serve_tcp, partial(proxy, ports[name]), 0, host="127.0.0.1")
            (listener,) = await nursery.start(serve)
        ports[f"shown_{name}"] = listener.socket.getsockname()[1]
    return Serving(host="127.0.0.1", shown_host="127.0.0.1", **ports)


def join_and_work(folder, first, second):
    anna, bert = LocalMesh(folder / "anna"), LocalMesh(folder / "bert")
    (folder / "far.py").write_text(AGENT)
    with contextlib.ExitStack() as ends:
        anna.cli("init", "--name", "anna")
        ends.callback(ends.enter_context(start_serving(anna, "anna", first)).kill)
        token = anna.cli("invite").row["token"]
        bert.cli("join", token, "--name", "bert", "--agents", str(folder / "far.py"))
        ends.callback(ends.enter_context(start_serving(bert, "bert", second)).kill)
        until(lambda: bert.state_of("anna", seen_by="bert") == "alive", "them to meet", 90)
        until(lambda: "double" in str(anna.status("anna")["members"]), "the skill to be known")
        with anna.client() as here, bert.client() as there:
            assert here.options(deadline=60).call("double", number=2) == 4
            assert there.options(key="far", deadline=60).call("echo", a=1) == {"a": 1}
            data = bytes(range(256)) * 8192
            assert there.blobs.get(here.blobs.put(data)) == data
        bert.cli("renew")
        until(lambda: all(it["copies"] == 2 for it in bert.cli("partitions").rows), "copies", 90)
        findings = bert.cli("doctor", expect=None).rows
        assert not [it for it in findings if "problem" in it.values() and it["check"] != "disk"]


@pytest.mark.slow
async def test_far_hosts_meet_and_share_work_and_data(tmp_path, nursery):
    first, second = await far_away(nursery), await far_away(nursery)
    await trio.to_thread.run_sync(join_and_work, tmp_path, first, second)
