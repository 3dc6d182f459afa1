"""The one server of a host, with llama.cpp and a tiny model."""

import os
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Literal

import httpx
import psutil
import pytest

from mesh.models import Model, ModelRefused, NoModel
from mesh.models.bounds import prompt_bound
from mesh.models.hosting import LocalServer
from mesh.models.server import LOG_LIMIT
from mesh.models.weights import choose
from tests.support.pages import run
from tests.support.paths import ROOT
from tests.support.processes.rig import until
from tests.unit.mesh.models.tiny import hub, write_tiny_model

pytestmark = pytest.mark.processes
BRIEF = {"temperature": 0, "max_tokens": 5}


@pytest.fixture(autouse=True)
def servers(tmp_path, monkeypatch):
    """Lists the servers of this test. They end when their folder is deleted."""
    root = tmp_path / "servers"
    monkeypatch.setenv("MESH_MODEL_DIR", str(root))
    monkeypatch.setenv("MESH_MODEL_THREADS", "1")
    monkeypatch.setenv("HF_HUB_DISABLE_TELEMETRY", "1")

    def running():
        everybody = psutil.process_iter(["cmdline"])
        return [each for each in everybody if str(root) in " ".join(each.info["cmdline"] or ())]

    yield running
    shutil.rmtree(root, ignore_errors=True)
    until(lambda: not running(), "the servers to end")


@pytest.fixture
def tiny(tmp_path):
    return write_tiny_model(tmp_path / "tiny")


@pytest.fixture
def on_hub(tmp_path, monkeypatch):
    repositories = {}
    with hub(repositories) as (url, downloaded):
        monkeypatch.setenv("HF_ENDPOINT", url)
        monkeypatch.setenv("HF_HOME", str(tmp_path / "hub"))
        yield repositories, downloaded


def kill(servers):
    (server,) = servers()
    server.kill()
    until(lambda: server not in servers(), "the server to be gone")


def status_of(url, key):
    try:
        headers = {"Authorization": f"Bearer {key}"}
        return httpx.get(f"{url}/models", headers=headers, trust_env=False).status_code
    except httpx.TransportError:
        return None


def holder_of(model):
    """A process that prints the model's URL, and lives until its stdin ends."""
    code = (
        "import sys; from mesh.models import Model;"
        "print(Model(sys.argv[1]).endpoint().url, flush=True); sys.stdin.read()"
    )
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    return subprocess.Popen([sys.executable, "-c", code, model], text=True, **pipes)


async def test_a_folder_of_safetensors_answers_within_the_bound(tiny):
    model = Model(tiny, **BRIEF)
    prompt = "ebb 潮汐 🌊\n" * 100
    reply = await model.reply(prompt)
    assert len(prompt.encode()) < reply.usage.input_tokens <= prompt_bound([prompt])
    assert (reply.usage.output_tokens, reply.finish) == (5, "length")
    assert len(list(model.stream_sync(prompt))) == 5
    assert await model.ask("?", type=Literal["ebb", "flow"], max_tokens=500) in ("ebb", "flow")
    with pytest.raises(ModelRefused, match="context"):
        await model.ask("x" * 9000)


def test_all_who_ask_at_once_share_one_server_also_after_its_death(tiny, servers):
    for _ in range(2):
        with ThreadPoolExecutor(8) as pool:
            assert all(pool.map(lambda _: Model(tiny, **BRIEF).ask_sync("hi"), range(8)))
        assert len(servers()) == 1
        kill(servers)


def test_a_url_that_was_handed_on_is_private_and_outlives_its_server(tiny, servers, monkeypatch):
    monkeypatch.setenv("MESH_SECRET_BANK", "none-of-its-business")
    endpoint, folder = Model(tiny).endpoint(), LocalServer(str(tiny)).folder
    (server,) = servers()
    assert {each.laddr.ip for each in server.net_connections()} == {"127.0.0.1"}
    assert status_of(endpoint.url, "another") == 401
    assert endpoint.key not in f"{endpoint} {server.cmdline()} {server.environ()}"
    assert "MESH_SECRET_BANK" not in server.environ()
    assert folder.path.stat().st_mode & 0o077 == 0
    assert server not in psutil.Process().children(recursive=True)
    os.truncate(folder.log, LOG_LIMIT + 1)
    until(lambda: folder.log.stat().st_size < LOG_LIMIT, "the log to be cut")
    kill(servers)
    until(lambda: status_of(endpoint.url, endpoint.key) == 200, "the URL to answer again")


@pytest.mark.slow
def test_a_server_outlives_its_starter_and_goes_after_its_last_user(tiny, servers, monkeypatch):
    monkeypatch.setenv("MESH_MODEL_IDLE", "1")
    server = LocalServer(str(tiny))
    with holder_of(tiny) as starter, server.in_use():
        until(lambda: server.folder.read().pid, "the server to start")
        starter.kill()
        (first,) = servers()
        with holder_of(tiny) as one, holder_of(tiny) as other:
            assert one.stdout.readline() == other.stdout.readline() != ""
        # One that was started later, and is not held, goes first.
        assert Model(write_tiny_model(tiny.with_name("later")), **BRIEF).ask_sync("hi")
        until(lambda: servers() == [first], "only the idle server to go")
    until(lambda: not servers(), "the other to go")
    assert Model(tiny, **BRIEF).ask_sync("hi")


@pytest.mark.slow
def test_a_model_is_downloaded_once(tiny, servers, on_hub, tmp_path):
    repositories, downloaded = on_hub
    repositories["sea/tiny"] = tiny
    said = Model("sea/tiny", **BRIEF).ask_sync("hi")
    kill(servers)
    del repositories["sea/tiny"]
    assert Model("sea/tiny", **BRIEF).ask_sync("hi") == said

    repositories["sea/tiny-GGUF"] = folder = tmp_path / "gguf"
    folder.mkdir()
    file = shutil.copy(LocalServer("sea/tiny").folder.path / "model.gguf", folder / "t-Q8_0.gguf")
    (folder / "t-F16.gguf").write_text("not this one")
    downloaded.clear()
    for name in ("sea/tiny-GGUF", folder, file):
        assert Model(name, **BRIEF).ask_sync("hi") == said
    assert set(downloaded) == {"t-Q8_0.gguf"}


@pytest.mark.slow
def test_what_the_hub_lacks_or_cannot_be_converted_is_not_downloaded(on_hub, tmp_path):
    repositories, downloaded = on_hub
    repositories["sea/bert"] = write_tiny_model(tmp_path / "bert", model_type="bert")
    with pytest.raises(NoModel, match=r"its architecture is bert\. Name a GGUF"):
        Model("sea/bert").ask_sync("hi")
    assert "model.safetensors" not in downloaded
    with pytest.raises(NoModel, match=r"cannot be downloaded.*404"):
        Model("sea/none").ask_sync("hi")


def test_what_cannot_be_served_says_why(tmp_path, monkeypatch):
    broken = tmp_path / "broken.gguf"
    for name in (broken, "models/missing.gguf", "gpt-5"):
        with pytest.raises(NoModel, match="there is no file or folder"):
            Model(name).ask_sync("hi")
    broken.write_text("half a download")
    with pytest.raises(NoModel, match=r"could not be loaded.*server\.log"):
        Model(broken).ask_sync("hi")
    monkeypatch.setenv("MESH_MODEL_CONTEXT", "8k")
    with pytest.raises(NoModel, match="MESH_MODEL_CONTEXT is '8k'"):
        Model(broken).ask_sync("hi")
    LocalServer(str(broken)).folder.path.parent.chmod(0o755)
    with pytest.raises(NoModel, match="other users can get into"):
        Model(broken).ask_sync("hi")


def test_a_start_that_makes_no_progress_is_given_up(tiny, servers, monkeypatch):
    (tiny / "config.json").unlink()
    os.mkfifo(tiny / "config.json")
    monkeypatch.setattr("mesh.models.hosting.STALLED_S", 0.1)
    with pytest.raises(NoModel, match="no progress"):
        Model(tiny).ask_sync("hi")
    kill(servers)


def test_one_quantisation_is_chosen_with_all_its_shards():
    shards = ["m-F16-00001-of-00002.gguf", "m-F16-00002-of-00002.gguf"]
    names = ["m-BF16.gguf", *shards, "m-Q8_0.gguf", "m-Q4_K_M.gguf", "a-mmproj-F16.gguf"]
    assert choose(names, "m") == ["m-Q4_K_M.gguf"]
    assert choose(names, "m", "f16") == choose(shards, "m") == shards
    with pytest.raises(NoModel, match=r"does not identify one model file.*m-Q8_0"):
        choose(names, "m", "Q2_K")
    with pytest.raises(NoModel, match="no GGUF file and no safetensors"):
        choose(["README.md"], "m")


@pytest.mark.slow
@pytest.mark.downloads
def test_a_real_model_still_reads_after_its_conversion():
    model = Model("HuggingFaceTB/SmolLM2-135M-Instruct", temperature=0, max_tokens=30)
    text = "The ferry is called Marigold. It leaves at noon, and takes forty cars to the island."
    assert "Marigold" in model.ask_sync(f"{text}\n\nWhat is the ferry called?")


@pytest.mark.slow
@pytest.mark.downloads
def test_the_page_on_models_works_with_the_default_model():
    assert "Paris" in run(ROOT / "docs" / "build" / "use-models.md", downloads=True)
