"""A command or URL is told of each new question: its text as JSON, and never to a shell."""

import base64
import json
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
import trio

from mesh.runtime.question_notifier import (
    AT_ONCE,
    NotificationFailed,
    QuestionNotifier,
    placed,
    teller_of,
)
from protocols.errors import ConfigurationError
from protocols.tasks.commands import QuestionsTold
from protocols.tasks.events import QuestionOpened
from protocols.tasks.messages import NIL, Question, QuestionView

OPENED = QuestionOpened("q", "t", "1", "s", "t", NIL, 0, 0)


class Server:
    """An HTTP server on loopback, which answers as it is told."""

    def __init__(self) -> None:
        self.told: list[tuple[str, Any]] = []
        self.statuses: list[int] = []
        self.logins: list[str | None] = []
        told, statuses, logins = self.told, self.statuses, self.logins

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                told.append((self.path, json.loads(body)))
                logins.append(self.headers["Authorization"])
                status = statuses.pop(0) if statuses else 204
                self.send_response(status)
                self.send_header("Location", "/elsewhere")
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_: Any) -> None:
                pass

        self.server = HTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}/told"


@pytest.fixture
def server(monkeypatch: Any) -> Iterator[Server]:
    for name in ("http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"):
        monkeypatch.delenv(name, raising=False)
    made = Server()
    thread = threading.Thread(target=made.server.serve_forever, args=(0.01,))
    thread.start()
    yield made
    made.server.shutdown()
    thread.join()
    made.server.server_close()


def command(path: Path, code: str) -> str:
    """A command that runs some Python."""
    file = path / "tell.py"
    file.write_text(code)
    return f"{sys.executable} {file}"


async def test_a_command_has_the_question_on_stdin(tmp_path: Path) -> None:
    out = tmp_path / "out"
    code = f"import sys; open({str(out)!r}, 'wb').write(sys.stdin.buffer.read())"
    text = "$(touch /tmp/x); `id` 'quoted' \n …"
    await teller_of(command(tmp_path, code))(json.dumps({"question": text}).encode())
    assert json.loads(out.read_bytes()) == {"question": text}


async def test_a_command_that_fails_says_why(tmp_path: Path) -> None:
    with pytest.raises(NotificationFailed, match="ended with status 3: no bell"):
        await teller_of(
            command(tmp_path, "import sys; print('no bell', file=sys.stderr); sys.exit(3)")
        )(b"{}")
    with pytest.raises(NotificationFailed, match="cannot be run"):
        await teller_of(str(tmp_path / "missing"))(b"{}")


async def test_a_command_that_reads_nothing_is_told_all_the_same(tmp_path: Path) -> None:
    await teller_of(command(tmp_path, ""))(b"x" * 1_000_000)


async def test_a_command_that_hangs_is_ended(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    with pytest.raises(NotificationFailed, match="timed out after 30 s"):
        await teller_of(command(tmp_path, "import time; time.sleep(3600)"))(b"{}")


async def test_a_url_has_the_question_in_a_post(server: Server) -> None:
    await teller_of(server.url)(b'{"id": "abc"}')
    assert server.told == [("/told", {"id": "abc"})]


async def test_a_password_in_a_url_is_sent_as_basic_authentication(server: Server) -> None:
    await teller_of(server.url.replace("//", "//bot:p%2Fa@ss@"))(b"{}")
    await teller_of(server.url)(b"{}")
    assert server.logins == [f"Basic {base64.b64encode(b'bot:p/a@ss').decode()}", None]


@pytest.mark.parametrize(
    "url",
    [
        "ftp://bot:hidden@127.0.0.1",
        "http://bot:hidden@",
        "http://bot:hidden@[::1",
        "http://127.0.0.1:hidden/word@127.0.0.1",
        "http://127.0.0.1/hidden word",
    ],
)
async def test_a_bad_url_is_refused_and_never_quoted(url: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError) as refused:
        placed(url, tmp_path)
    with pytest.raises((ConfigurationError, NotificationFailed)) as stored_earlier:
        await teller_of(url)(b"{}")
    assert "hidden" not in f"{refused.value} {stored_earlier.value}"


@pytest.mark.parametrize("status", [302, 307, 404, 500])
async def test_a_server_that_does_not_take_it_was_not_told(server: Server, status: int) -> None:
    server.statuses.append(status)
    with pytest.raises(NotificationFailed, match=f"the server answered {status}"):
        await teller_of(server.url)(b"{}")
    assert len(server.told) == 1, "no redirection is followed"


async def test_a_server_that_is_down_was_not_told(server: Server) -> None:
    url = server.url
    server.server.shutdown()
    server.server.server_close()
    with pytest.raises(NotificationFailed, match="refused"):
        await teller_of(url)(b"{}")


@pytest.mark.parametrize("target", ["", "  ", "'", "ftp://127.0.0.1/x", "file:///etc", "http://"])
def test_what_is_neither_command_nor_url_is_refused(target: str) -> None:
    with pytest.raises(ConfigurationError):
        teller_of(target)


def test_a_command_is_found_from_any_folder(tmp_path: Path) -> None:
    assert placed("./tell.sh 'a b'", tmp_path) == f"{tmp_path}/tell.sh 'a b'"
    assert placed("notify-send hello", tmp_path) == "notify-send hello"
    assert placed("http://127.0.0.1/x", tmp_path) == "http://127.0.0.1/x"
    assert placed("./tell.sh a://b", tmp_path) == f"{tmp_path}/tell.sh a://b"


def test_the_script_of_an_interpreter_is_found_from_any_folder(tmp_path: Path) -> None:
    for name in ("tell.py", "root"):
        (tmp_path / name).touch()
    assert placed("python3 -u tell.py", tmp_path) == f"python3 -u {tmp_path}/tell.py"
    for unchanged in ("mail root", "ssh a.example ./tell.py", "curl -d@- http://127.0.0.1/x"):
        assert placed(unchanged, tmp_path) == unchanged


class Core:
    """Questions of a core, a driver that takes note of what was told, and whoever is told.

    Attributes:
        failures: how often each question cannot be told.
        tried: questions, and when they were tried.
    """

    def __init__(self, *questions: str, **failures: int) -> None:
        self.open = dict.fromkeys(questions)
        self.failures = failures
        self.tried: list[tuple[str, float]] = []
        self.told: list[str] = []
        self.shown: list[dict[str, Any]] = []
        self.changed = trio.Event()
        self.teller = QuestionNotifier(
            self.tell, self, self, lambda view: {"id": view.question.text}, self.shown.append
        )

    def untold(self) -> tuple[str, ...]:
        return tuple(self.open)

    def question(self, question: str) -> QuestionView | None:
        return QuestionView("q", "t", "1", Question(question)) if question in self.open else None

    async def tell(self, body: bytes) -> None:
        question = json.loads(body)["id"]
        self.tried.append((question, trio.current_time()))
        left = self.failures.get(question, 0)
        if left:
            self.failures[question] = left - 1
            raise NotificationFailed("nobody hears")

    def submit(self, command: Any) -> None:
        assert isinstance(command, QuestionsTold)
        self.told += command.questions
        for question in command.questions:
            self.open.pop(question, None)

    def flush(self) -> None:
        pass

    async def run(self, seconds: float) -> None:
        start = trio.current_time()
        with trio.move_on_after(seconds):
            await self.teller.run()
        self.tried = [(question, round(at - start)) for question, at in self.tried]


async def test_each_question_is_told_once_and_that_is_noted(
    autojump_clock: trio.testing.MockClock,
) -> None:
    core = Core("one", "two")
    await core.run(3600)
    assert sorted(core.told) == ["one", "two"]
    assert len(core.tried) == 2


async def test_a_notification_leaves_out_data_that_is_not_json(
    autojump_clock: trio.testing.MockClock,
) -> None:
    core = Core("one")
    core.teller = QuestionNotifier(
        core.tell, core, core, lambda view: {"id": view.question.text, "about": {(1, 2): 3}},
        core.shown.append,
    )  # fmt: skip
    await core.run(60)
    assert core.told == ["one"]


async def test_a_new_question_is_told_at_once(autojump_clock: trio.testing.MockClock) -> None:
    core = Core()

    async def ask() -> None:
        await trio.sleep(60)
        core.open["new"] = None
        core.teller.notify(OPENED)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask)
        await core.run(3600)
    assert core.tried == [("new", 60)]


async def test_a_question_is_told_again_until_that_works(
    autojump_clock: trio.testing.MockClock,
) -> None:
    core = Core("one", one=11)
    await core.run(3600)
    assert [at for _, at in core.tried] == [0, 1, 3, 7, 15, 31, 63, 127, 255, 511, 811, 1111]
    assert core.told == ["one"]
    assert core.shown[0] == {
        "event": "question.not-told", "question": "one", "reason": "nobody hears",
    }  # fmt: skip


async def test_what_cannot_be_told_keeps_no_other_question_back(
    autojump_clock: trio.testing.MockClock,
) -> None:
    bad = {f"bad{number}": 1000 for number in range(AT_ONCE * 2)}
    core = Core(*bad, "good", **bad)
    await core.run(1)
    assert core.told == ["good"]


async def test_a_question_that_has_ended_is_told_no_more(
    autojump_clock: trio.testing.MockClock,
) -> None:
    core = Core("one", one=1000)

    async def end() -> None:
        await trio.sleep(5)
        core.open.clear()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(end)
        await core.run(3600)
    assert [at for _, at in core.tried] == [0, 1, 3]


async def test_nobody_is_told_where_nobody_is_named() -> None:
    core = Core("one")
    await QuestionNotifier(None, core, core, lambda view: {}, core.shown.append).run()
    assert not core.tried
