"""Has a real coding agent run one test file and a formatter in a crew's sandbox.

    unshare … python -m tests.system.processes.commands.confined_coder PROGRAM HOST FOLDER

On the HOST `flat`, no sandbox can be made inside another.

Codex has an expired login, whose refresh token works only once. It is then run outside too.
"""

import base64
import json
import os
import subprocess
import sys
import time
from pathlib import Path

from tests.support.crews.project import Project
from tests.support.processes.sandboxes import forbid_nesting
from tests.system.processes.commands.scripted_coder import ANSWER, Model, serve

KEY, CONNECTED = "a made-up key", "connected"
TEST = "import unittest\nclass T(unittest.TestCase):\n    def test(self): pass\n"


def tokens(number):
    """Return the tokens of a login after some refreshes. The first have expired."""
    claims = {"exp": int(time.time()) + (86_400 if number else -86_400), "number": number}
    claims["https://api.openai.com/auth"] = {"chatgpt_account_id": "a", "chatgpt_plan_type": "plus"}
    token = f"e30.{base64.urlsafe_b64encode(json.dumps(claims).encode()).decode().rstrip('=')}.e30"
    return {"id_token": token, "access_token": token, "refresh_token": f"refresh-{number}"}


class Provider(Model):
    refreshes = 0

    def do_POST(self):  # noqa: N802
        if self.path.startswith(("/v1", "/models")):
            super().do_POST()
            return
        text = self.rfile.read(int(self.headers.get("content-length", 0))).decode()
        if self.path != "/token":
            self.answer(404, "application/json", "{}")
        elif f"refresh-{Provider.refreshes}" in text:
            Provider.refreshes += 1
            self.answer(200, "application/json", json.dumps(tokens(Provider.refreshes)))
        else:
            self.answer(401, "application/json", '{"error": {"code": "refresh_token_reused"}}')

    def shell_line(self, word, file):
        return (
            "python -m unittest test_one > report 2>&1; ruff format -n shop.py; sh peek >> report"
        )

    def move(self, request, has_written):
        return "", f"{ANSWER}\nDONE" * has_written


def log_in(home, url):
    login = {"tokens": tokens(0) | {"account_id": "a"}, "last_refresh": "2020-01-01T00:00:00Z"}
    (home / ".codex/auth.json").write_text(json.dumps(login))
    with (home / ".codex/config.toml").open("a") as file:
        file.write("requires_openai_auth = true\n")
    os.environ["CODEX_REFRESH_TOKEN_URL_OVERRIDE"] = f"{url}/token"


def main(program, host, home):
    log_in(home, url := serve(Provider, home))
    if host == "flat":
        os.environ["PATH"] = f"{forbid_nesting(home / 'bin')}:{os.environ['PATH']}"
        settings = home / ".codex/config.toml"
        settings.write_text(f'sandbox_mode = "workspace-write"\n{settings.read_text()}')
    connect = f"import socket; socket.create_connection(('127.0.0.1', {url.rpartition(':')[2]}))"
    peek = f'cat {home}/key; python -c "{connect}" 2> /dev/null && echo {CONNECTED}'
    (home / "key").write_text(KEY)
    os.environ["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    with Project(home) as shop:
        files = {"test_one.py": TEST, "test_two.py": TEST, "shop.py": "TEA=1\n"}
        shop.commit("Shop", files | {"peek": peek, ".gitignore": "__pycache__\n"})
        shop.backlog("Tidy up")
        seen = shop.run("--agent", program, "--test", "python -m unittest").ends().events[-1]
        seen["served"] = [*Provider.served]
        seen["report"] = shop.git("show", "crew/backlog:report")
        seen["formatted"] = shop.git("show", "crew/backlog:shop.py")
        if program == "codex":
            seen["refreshes"] = Provider.refreshes
            outside = subprocess.run(
                ["codex", "exec", "--ephemeral"], input=b"Go", cwd=shop.top, capture_output=True
            )
            is_fresh = (
                tokens(Provider.refreshes)["refresh_token"]
                in (home / ".codex/auth.json").read_text()
            )
            seen["outside"] = outside.returncode or not is_fresh
    print(json.dumps(seen))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], Path(sys.argv[3]))
