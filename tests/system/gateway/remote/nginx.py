"""nginx with the manual's configuration, in which only addresses and paths are replaced."""

import contextlib
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.processes.rig import until

NGINX = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
needs_nginx = pytest.mark.skipif(NGINX is None, reason="needs nginx: apt install nginx")
TEMPORARY = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


@contextlib.contextmanager
def proxy(folder: Path, first: str, second: str, timeout: str = "75s") -> Iterator[str]:
    """Yields the URL of a proxy for two gateways. `folder` has its certificate and its logs."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    site = (ROOT / "docs/deploy/nginx.conf").read_text()
    for old, new in {
        "10.0.0.1:7490": first.removeprefix("http://"),
        "10.0.0.2:7490": second.removeprefix("http://"),
        "75s": timeout,
        "listen 443": f"listen 127.0.0.1:{port}",
        "/etc/ssl/mesh": str(folder),
        "/var/log/nginx": str(folder),
    }.items():
        assert old in site
        site = site.replace(old, new)
    paths = "".join(f"{each}_temp_path {folder / each};" for each in TEMPORARY)
    config, pid = folder / "nginx.conf", folder / "nginx.pid"
    config.write_text(
        f"user daemon; daemon off; master_process off; pid {pid}; "
        f"events {{}} http {{ {paths}\n{site} }}"
    )
    with subprocess.Popen([NGINX, "-p", folder, "-c", config, "-e", "error.log"]) as process:
        try:
            until(lambda: pid.exists() or process.poll() is not None, "nginx to listen")
            assert process.poll() is None
            yield f"https://127.0.0.1:{port}"
        finally:
            process.kill()
