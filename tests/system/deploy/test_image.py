"""The build stage of the Containerfile, carried out in a folder."""

import os
import re
import shutil
import sys
import tomllib
from pathlib import Path

import pytest

from tests.system.deploy.containers import CONTAINERFILE, ENTRYPOINT, ROOT, eventually, output

BUILD_STAGE = CONTAINERFILE.replace("\\\n", "").split("\nFROM ")[1]


def test_the_build_gets_every_file_that_the_package_needs_and_no_others():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    wheel = project["tool"]["hatch"]["build"]["targets"]["wheel"]
    needed = {project["project"]["readme"], *project["project"]["license-files"]}
    copied = set(" ".join(re.findall(r"^COPY (.*) \S+$", BUILD_STAGE, re.M)).split())
    assert {*needed, *wheel["packages"], *wheel["force-include"]} <= copied
    assert set(re.findall(r"^!(.*)", (ROOT / ".dockerignore").read_text(), re.M)) == copied


def test_the_lock_of_the_image_is_a_part_of_the_whole_lock_without_development_tools():
    lock = (ROOT / "requirements-image.lock").read_text()
    assert set(lock.splitlines()) < set((ROOT / "requirements.lock").read_text().splitlines())
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    groups = project["optional-dependencies"] | {"core": project["dependencies"]}
    pinned = set(re.findall(r"^([\w-]+)==", lock, re.M))

    def names(*wanted):
        return {re.match(r"[\w-]+", each)[0] for group in wanted for each in groups[group]}

    assert names("core", "archive", "encryption", "gateway", "telemetry") <= pinned
    assert not names("dev", "demo") & pinned


@pytest.mark.slow
@pytest.mark.downloads
@pytest.mark.namespaces
def test_what_is_built_runs_as_any_user_on_a_read_only_root(engine, tmp_path):
    environment = os.environ | {"PATH": f"{sys.prefix}/bin:{os.environ['PATH']}", "PYTHONPATH": ""}
    stage = re.sub(r" (/src|/opt)\b", rf" {tmp_path}\1", BUILD_STAGE)
    for instruction, rest in re.findall(r"^(COPY|RUN) (.*)", stage, re.M):
        if instruction == "RUN":
            output("sh", "-c", rest, env=environment, cwd=tmp_path)
            continue
        *sources, target = rest.split()
        for source in (ROOT / each for each in sources):
            if source.is_dir():
                shutil.copytree(source, target, ignore=shutil.ignore_patterns("__pycache__"))
            else:
                Path(target).mkdir(parents=True, exist_ok=True)
                shutil.copy(source, target)

    engine.prefix, engine.libraries = str(tmp_path / "opt" / "mesh"), []
    host, variables = engine.host("peer"), {"MESH_DIR": "/var/lib/mesh"}
    mounts = {"/var/lib/mesh": (engine.volume("data"), "rw")}

    def run(*words):
        return engine.start(words[0], host.namespace, [*ENTRYPOINT, *words], variables, mounts)

    run("init").finish()
    peer = run("serve", "--monitor", "0.0.0.0:7402")
    run("gateway", "--host", "0.0.0.0")
    eventually(lambda: engine.request(f"http://{host.address}:7490/health"))
    eventually(lambda: "hello" in peer.execute("mesh", "call", "echo", "text=hello"))
    assert "mesh_" in engine.request(f"http://{host.address}:7402/metrics")
    with pytest.raises(AssertionError, match="Read-only file system"):
        peer.execute("touch", "/file")
    peer.stop()
