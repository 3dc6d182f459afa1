"""Processes in namespaces that stand in for containers, for machines without a container engine.

Each has its own mounts and process ids, a read-only root, and a user that has no account.
"""

import itertools
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

from tests.support.paths import ROOT

DEPLOY = ROOT / "docs" / "deploy"
CONTAINERFILE = (DEPLOY / "Containerfile").read_text()
ENTRYPOINT = json.loads(re.search(r"^ENTRYPOINT (.*)", CONTAINERFILE, re.M)[1])
AGENTS = Path(__file__).parent / "agents"
USER = 54321
PATIENCE_S = 240
SYSTEM = ("/usr", "/bin", "/sbin", "/lib", "/lib64", "/etc/ld.so.cache", sys.base_prefix)


def program(name):
    """Return the path of a program, or skip the test."""
    found = shutil.which(name, path=os.environ.get("MESH_KUBE_TOOLS")) or shutil.which(name)
    if found is None:
        pytest.skip(f"{name} is not on PATH or in MESH_KUBE_TOOLS: see CONTRIBUTING.md")
    return found


def output(*words, **options):
    """Run a program that must succeed, and return what it printed."""
    done = subprocess.run(words, capture_output=True, text=True, timeout=600, **options)
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout


def inside(namespace):
    return "nsenter", f"--net=/run/netns/{namespace}"


def eventually(check, pause_s=1.0):
    """Repeat a costly check until it returns something true without failing, and return that."""
    ends = time.monotonic() + PATIENCE_S
    while True:
        try:
            result = check()
            assert result
            return result
        except AssertionError:
            if time.monotonic() > ends:
                raise
        time.sleep(pause_s)


class Container:
    """One running command."""

    def __init__(self, process, log, environment):
        self.process, self.log, self._environment = process, log, environment

    def execute(self, *words):
        """Run a command in the container, as `kubectl exec` does."""
        user = f"--setuid={USER}", f"--setgid={USER}"
        enter = shutil.which("nsenter"), f"--target={self._first().pid}", "-m", "-n", "-p", "-r"
        return output(*enter, "-w", *user, *words, env=self._environment)

    def mesh(self, *words):
        return [json.loads(line) for line in self.execute("mesh", *words, "--json").splitlines()]

    def finish(self):
        assert self.process.wait(PATIENCE_S) == 0, self.log.read_text()

    def stop(self):
        self._first().terminate()
        self.finish()

    def kill(self):
        if self.process.poll() is None:
            for child in psutil.Process(self.process.pid).children() or [self.process]:
                child.kill()
            self.process.wait()

    def _first(self):
        if self.process.poll() is not None:
            pytest.fail(f"the container has ended: {self.log.read_text()}")
        children = psutil.Process(self.process.pid).children()
        assert [each.name() for each in children] == ["tini"], "the container is still starting"
        return children[0]


class Engine:
    """Starts containers on a `Lan`, and resolves their names through a shared /etc/hosts."""

    def __init__(self, network, folder):
        program("tini")
        self.network, self.folder = network, folder
        self.node = network.add("node")
        self.prefix, self.libraries = sys.prefix, [str(ROOT), *filter(os.path.isabs, sys.path)]
        self._containers, self._names, self._numbers = [], {}, itertools.count()
        self._etc = self.volume("etc")
        (self._etc / "nsswitch.conf").write_text("hosts: files\n")
        (self._etc / "host.conf").write_text("multi on\n")

    def volume(self, name):
        path = self.folder / "volumes" / name
        path.mkdir(parents=True, exist_ok=True)
        path.chmod(0o1777)
        return path

    def host(self, *names):
        """Return a namespace with a new address, to which these names resolve from now on."""
        host = self.network.add(names[0])
        self._names[names[0]] = f"{host.address} {' '.join(names)}\n"
        (self._etc / "hosts").write_text("".join(self._names.values()))
        return host

    def start(self, name, namespace, words, variables, mounts):
        """Start a container. `mounts` maps each of its paths to a source and "ro" or "rw"."""
        root = self.folder / f"{next(self._numbers):02}-{name}"
        root.mkdir()
        image = filter(os.path.exists, (*SYSTEM, self.prefix, *self.libraries))
        mounts = {path: (path, "ro") for path in image} | mounts
        mounts |= {f"/etc/{file.name}": (file, "ro") for file in self._etc.iterdir()}
        mounts |= {path: (path, "rw") for path in ("/dev/null", "/dev/urandom")}
        steps = [("mount", "-t", "tmpfs", "-o", "mode=755", "root", root)]
        for path, (source, mode) in sorted(mounts.items()):
            target = root / path.lstrip("/")
            make = ("mkdir", "-p") if os.path.isdir(source) else ("install", "-D", "/dev/null")
            steps += [(*make, target), ("mount", "-o", f"bind,{mode}", source, target)]
        environment = {"PATH": f"{self.prefix}/bin:/usr/bin:/bin", "HOME": "/tmp"} | variables
        steps += [
            ("mkdir", root / "proc"),
            ("mount", "-t", "proc", "proc", root / "proc"),
            ("mount", "-o", "remount,ro", root),
            ("exec", program("chroot"), f"--userspec={USER}:{USER}", root, *words),
        ]
        script = "\n".join(shlex.join(map(str, step)) for step in steps)
        command = *inside(namespace), "unshare", "--mount", "--pid", "--kill-child", "sh", "-ec"
        log = Path(f"{root}.log")
        with log.open("w") as file:
            process = subprocess.Popen(
                [*command, script], env=environment, stdout=file, stderr=file
            )
        container = Container(process, log, environment)
        self._containers.append(container)
        return container

    def request(self, url, *options):
        """Send an HTTP request from the node, and return the body of a successful answer."""
        curl = program("curl"), "-sS", "--fail-with-body", "--noproxy", "*", "--max-time", "60"
        return output(*inside(self.node.namespace), *curl, *options, url)

    def close(self):
        for container in self._containers:
            container.kill()
            print(f"--- {container.log.name}\n{container.log.read_text()[-1500:]}")


def is_whole(peer, names):
    """Return whether these peers are the electors and the issuers, and hold every partition."""
    electors = sorted((str(row["name"]), row["state"]) for row in peer.mesh("electors", "ls"))
    assert electors == [(name, "alive") for name in names], electors
    issuers = [str(row["name"]) for row in peer.mesh("issuer", "ls") if row["state"] == "issuer"]
    assert set(issuers) >= set(names), issuers
    rows = peer.mesh("partitions")
    return rows and all(row["healthy"] and len(row["replicas"]) == len(names) for row in rows)
