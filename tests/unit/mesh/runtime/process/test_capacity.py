"""A start of many peers is refused if the machine cannot hold them."""

import resource

import pytest

from mesh.runtime.process import capacity, launcher
from protocols.errors import ConfigurationError

GB = 10**9


@pytest.fixture
def machine(tmp_path, monkeypatch):
    """Return a function that writes a file of a machine which has 8 GB available."""

    def write(path, text):
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)

    monkeypatch.setattr(capacity, "ROOT", tmp_path)
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1024, 4096))
    write("proc/meminfo", f"MemAvailable: {6 * GB // 1024} kB\nSwapFree: {2 * GB // 1024} kB\n")
    return write


def test_a_mesh_that_lacks_memory_is_refused_before_anything_is_made(machine, tmp_path):
    with pytest.raises(ConfigurationError, match=r"200 more peers need .* at most 166 peers"):
        launcher.prepare(tmp_path / "mesh", 200, [])
    assert not (tmp_path / "mesh").exists()


def test_a_refused_enlargement_leaves_the_folder_as_it_was(machine, tmp_path):
    folder = launcher.prepare(tmp_path / "mesh", 2, [])
    before = folder.read()
    with pytest.raises(ConfigurationError, match="of memory"):
        launcher.prepare(folder.path, 200, [])
    assert folder.read() == before


def test_workers_count_and_peers_that_run_already_do_not(machine):
    capacity.refuse_too_many([0] * 150, running=100)
    with pytest.raises(ConfigurationError, match="at most 217 peers"):
        capacity.refuse_too_many([1] * 150, running=100)


def test_a_few_peers_are_never_refused(machine, tmp_path):
    machine("proc/meminfo", "MemAvailable: 1 kB\nSwapFree: 0 kB\n")
    assert len(launcher.prepare(tmp_path / "mesh", launcher.FEW_PEERS, []).peers()) == 9


@pytest.mark.parametrize(
    ("group", "place", "limit", "used"),
    [
        ("0::/pod/box", "pod", "memory.max", "anon"),
        ("0::/not/mounted", "", "memory.max", "anon"),
        ("4:memory:/box\n0::/", "memory/box", "memory.limit_in_bytes", "total_rss"),
    ],
)
def test_the_limit_of_a_container_counts_without_its_cache(machine, group, place, limit, used):
    machine("proc/self/cgroup", f"{group}\n")
    machine("sys/fs/cgroup/pod/box/memory.max", "max\n")
    machine(f"sys/fs/cgroup/{place}/{limit}", f"{3 * GB}\n")
    machine(f"sys/fs/cgroup/{place}/memory.stat", f"{used} {GB}\nfile {2 * GB}\n")
    assert capacity.free_memory() == 2 * GB


def test_too_few_descriptors_are_refused(machine, monkeypatch):
    machine("proc/sys/fs/file-nr", "1000\t0\t9040\n")
    with pytest.raises(ConfigurationError, match=r"fs\.file-max`, or start at most 30 peers"):
        capacity.refuse_too_many([0] * 100, running=0)
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, 512))
    with pytest.raises(ConfigurationError, match=r"ulimit -Hn.* at most 55 peers"):
        capacity.refuse_too_many([0] * 10, running=46)
    capacity.refuse_too_many([0] * 10, running=45)
