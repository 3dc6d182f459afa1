"""The support desk with a scripted model, a gateway, and a web server for its chat page."""

import contextlib
import inspect
import json
import os
import shutil
import threading
from dataclasses import asdict
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from unittest import mock
from urllib.parse import urlencode, urlsplit

import support_desk
from playwright.sync_api import expect
from test_support_desk import embed, route_of

from tests.support.frameworks.scripted_model import ScriptedModel
from tests.support.gateway.serving import served
from tests.support.paths import ROOT
from tests.support.processes.rig import PATIENCE_S, local_mesh
from tests.support.web.chromium import press


class Desk:
    """Runs until `stack` is closed. The model streams the entries of `replies` in turn."""

    def __init__(self, folder, stack):
        self.folder, self.replies = folder, []
        model = stack.enter_context(ScriptedModel(self._script))
        (folder / "meaning.py").write_text(inspect.getsource(embed))
        settings = {
            "DESK_URL": model.url,
            "DESK_PAYMENTS": str(folder),
            "MESH_EMBEDDER": f"{folder}/meaning.py:embed",
        }
        stack.enter_context(mock.patch.dict(os.environ, settings))
        self.mesh = stack.enter_context(local_mesh(folder, 1, [support_desk.__file__]))
        self.client = stack.enter_context(self.mesh.client())

        site = shutil.copytree(ROOT / "docs/examples/chat", folder / "chat")
        files = partial(SimpleHTTPRequestHandler, directory=site)
        web = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), files))
        threading.Thread(target=web.serve_forever, daemon=True).start()
        stack.callback(web.shutdown)
        self.origin, self._stack = f"http://127.0.0.1:{web.server_port}", stack
        self._start_gateway(0)
        index = site / "index.html"
        assert "http://127.0.0.1:7490" in index.read_text()
        index.write_text(index.read_text().replace("http://127.0.0.1:7490", self.gateway.url))

    def _script(self, body):
        if body.get("stream"):
            return self.replies.pop(0)
        return json.dumps(asdict(route_of(body["messages"][-1]["content"])))

    def _start_gateway(self, port):
        flags = ("--port", str(port), "--allow-origin", self.origin)
        self.gateway = self._stack.enter_context(served(self.mesh.path, *flags))

    @contextlib.contextmanager
    def without_gateway(self):
        self.gateway.process.kill()
        self.gateway.process.wait()
        try:
            yield
        finally:
            self._start_gateway(urlsplit(self.gateway.url).port)

    def open(self, page, customer, token=None):
        token = token or support_desk.sign_in(self.client, customer)
        page.goto(f"{self.origin}/#{urlencode({'customer': customer, 'token': token})}")
        return token


def send(page, text):
    page.get_by_label("Message").fill(text)
    press(page, "Send")


def conversation(page):
    """The texts on the page, once the reply is complete."""
    expect(page.get_by_role("button")).to_be_enabled(timeout=PATIENCE_S * 1000)
    return page.locator("#log p").all_text_contents()
