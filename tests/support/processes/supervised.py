"""Runs `mesh serve` with a monitoring port, as a supervisor does."""

import contextlib
import http.client
import json

from tests.support.processes.rig import LocalMesh, start_cli


def created(tmp_path, peers=1, agents=()):
    mesh = LocalMesh(tmp_path / "mesh")
    mesh.create(peers, agents)
    return mesh


def start(mesh, monitor="127.0.0.1:0"):
    return start_cli("serve", "--dir", str(mesh.path), "--name", "peer-1", "--monitor", monitor)


@contextlib.contextmanager
def served(mesh):
    """Yield the process of peer-1, and a function that gets a path from its monitoring port."""

    def get(path):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=40)) as link:
            link.request("GET", path)
            response = link.getresponse()
            return response.status, response.read().decode()

    with start(mesh) as process:
        try:
            line = process.stdout.readline()
            assert line, process.stderr.read()
            port = json.loads(line)["monitor_port"]
            yield process, get
        finally:
            process.kill()
