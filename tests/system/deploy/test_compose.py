"""The services of the Compose file, as Compose itself reads them, run in namespaces."""

import json
import shutil

import pytest

from tests.system.deploy.containers import (
    AGENTS,
    DEPLOY,
    ENTRYPOINT,
    eventually,
    is_whole,
    output,
    program,
)

pytestmark = [pytest.mark.slow, pytest.mark.processes, pytest.mark.namespaces]
PEERS = ["peer-0", "peer-1", "peer-2"]


def start(engine, name, service):
    host = engine.host(name)
    mounts = {path: (engine.volume(f"{host.address}{path}"), "rw") for path in service["tmpfs"]}
    for each in service["volumes"]:
        source = engine.volume(each["source"]) if each["type"] == "volume" else each["source"]
        mounts[each["target"]] = source, "ro" if each.get("read_only") else "rw"
    words = [*(service["entrypoint"] or ENTRYPOINT), *(service["command"] or ())]
    words = [word.replace("$$", "$") for word in words]
    return engine.start(name, host.namespace, words, service["environment"], mounts)


def test_the_services_found_one_mesh_and_survive_a_lost_volume(engine):
    compose = program("docker-compose"), "-f", DEPLOY / "compose.yaml", "config", "--format=json"
    variables = {"AGENTS": AGENTS, "HOME": engine.folder}
    services, running = json.loads(output(*compose, env=variables))["services"], {}

    mounts = [(name, each["source"]) for name in services for each in services[name]["volumes"]]
    assert [name for name, source in mounts if source == "record"] == ["admin"]

    def await_health(name):
        check = services[name]["healthcheck"]["test"][1:]
        eventually(lambda: running[name].execute(*check) is not None, 3)

    for name in sorted(services, key=lambda name: "depends_on" in services[name]):
        for needed in services[name].get("depends_on", ()):
            await_health(needed)
        running[name] = start(engine, name, services[name])
    for name in services:
        await_health(name)
    eventually(lambda: is_whole(running["peer-2"], PEERS), 5)
    (first,) = running["gateway"].mesh("call", "ticket", "--key", "first")

    running["peer-0"].stop()
    shutil.rmtree(engine.volume("peer-0"))
    again = start(engine, "peer-0", services["peer-0"])
    eventually(lambda: "\nrevoked " in running["admin"].log.read_text())
    eventually(lambda: is_whole(again, PEERS), 5)
    assert again.mesh("call", "ticket", "--key", "first")[0]["result"] == first["result"]
