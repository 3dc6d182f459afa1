"""A scripted model behind OpenAI's chat completions, on loopback.

    with ScriptedModel([Reply(calls=[("weather", {"city": "Oslo"})]), "It rains."]) as model:
        held = model.hold(2)          # the second request gets no answer for now
        ...                           # give `model.url` to a client as its base URL
        held.wait()                   # it has arrived: kill whoever sent it
        held.drop()                   # or `held.release()`
        assert len(model.requests) == 3 and len(model.answered) == 2

A script is a function from the request's body to a reply, or a list of replies.
A list is indexed by the number of assistant messages in the request, so a request
that is sent again gets the same reply. A reply is a `Reply`, a text, or data that
is sent as JSON text.
"""

import json
import re
import threading
from contextlib import suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PATIENCE_S, RAMBLE_S = 120, 0.05
PATHS = ("/v1/chat/completions", "/responses", "/messages", "enerateContent")
"""Only chat completions are made up here. The others need a `Reply.raw`, as in `providers.py`."""


@dataclass
class Reply:
    text: str | None = None
    calls: list = field(default_factory=list)
    """Tool calls, each a name and its arguments."""
    usage: tuple | bool = True
    """Tokens in and out. True counts words, False leaves usage out."""
    cached: int = 0
    """How many of the tokens in were read from a cache."""
    reasoning: int = 0
    """Further tokens out, which only the total shows."""
    finish: str | None = None
    status: int = 200
    """Any other makes `text` the message of an error."""
    headers: dict = field(default_factory=dict)
    breaks_after: int | None = None
    """A stream's connection is closed after so many words."""
    pause: "Hold | None" = None
    """A stream waits for this after its words."""
    rambles: bool = False
    """It repeats its last word during that pause."""
    raw: bytes | dict | list | None = None
    """Sent as it is: a body, or the events of a stream as data or as text."""


class Hold:
    """One request that is held back."""

    def __init__(self, which):
        self.which = which
        self.arrived, self.ended = threading.Event(), threading.Event()
        self.dropped = False

    def wait(self):
        assert self.arrived.wait(PATIENCE_S), "the request to hold back never came"

    def release(self):
        self.ended.set()

    def drop(self):
        """Closes the connection without an answer."""
        self.dropped = True
        self.ended.set()


class ScriptedModel:
    def __init__(self, script, *, key=None, host="127.0.0.1"):
        self.script, self.key = script, key
        self.requests = []
        """The body of every request that came."""
        self.headers = []
        self.queries = []
        self.answered = []
        """The bodies of those that got a completion."""
        self.tokens = 0
        """What all completions cost."""
        self.lock = threading.Lock()
        self._holds = []
        self._server = _Server((host, 0), _Handler)
        self._server.model = self
        self.url = f"http://{host}:{self._server.server_port}/v1"

    def __enter__(self):
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_):
        for hold in self._holds:
            hold.drop()
        self._server.shutdown()
        self._server.server_close()

    def hold(self, which):
        """Holds back the request of that number (from 1), or the first that a function likes."""
        self._holds.append(hold := Hold(which))
        return hold

    def reply_to(self, body, headers):
        """The reply, or None for a request that is dropped."""
        if held := self._arrive(body, headers):
            held.ended.wait()
            if held.dropped:
                return None
        if self.key and (given := headers.get("authorization")) != f"Bearer {self.key}":
            return Reply(f"Incorrect API key provided: {given}", status=401)
        if callable(self.script):
            reply = self.script(body)
        elif turn(body) < len(self.script):
            reply = self.script[turn(body)]
        else:
            reply = Reply(f"the script has no reply for turn {turn(body)}", status=400)
        if isinstance(reply, Reply):
            return reply
        return Reply(reply if isinstance(reply, str) else json.dumps(reply))

    def _arrive(self, body, headers):
        with self.lock:
            self.requests.append(body)
            self.headers.append(headers)
            for hold in self._holds:
                if not hold.arrived.is_set() and (
                    hold.which(body) if callable(hold.which) else hold.which == len(self.requests)
                ):
                    hold.arrived.set()
                    return hold
        return None


def turn(body):
    """How often the model has spoken in this conversation."""
    return sum(message["role"] == "assistant" for message in body["messages"])


class _Server(ThreadingHTTPServer):
    request_queue_size = 256


class _Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def handle(self):
        with suppress(ConnectionError):  # clients are killed
            super().handle()

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        path, _, query = self.path.partition("?")
        if path.endswith(PATHS):
            headers = {name.lower(): value for name, value in self.headers.items()}
            self.server.model.queries.append(query)
            reply = self.server.model.reply_to(body, headers)
        else:
            reply = Reply(f"only chat completions are scripted, not {self.path}", status=404)
        if reply is None:
            return
        self.send_response(reply.status)
        for name, value in reply.headers.items():
            self.send_header(name, value)
        if isinstance(reply.raw, list):
            self._send_events(reply.raw)
        elif reply.raw is not None:
            self._send(reply.raw)
        elif reply.status == 200:
            self._complete(body, reply)
        else:
            self._send({"error": {"message": reply.text}})

    def _complete(self, body, reply):
        words = re.findall(r"\s*\S+|\s+", reply.text or "")
        finish = reply.finish or ("tool_calls" if reply.calls else "stop")
        most = body.get("max_completion_tokens") or body.get("max_tokens")
        if most and len(words) > most:
            words, finish = words[:most], "length"
        calls = [
            {
                "id": f"call_{turn(body)}_{number}",
                "type": "function",
                "function": {"name": name, "arguments": json.dumps(arguments)},
            }
            for number, (name, arguments) in enumerate(reply.calls)
        ]
        read, written = len(json.dumps(body["messages"]).split()), len(words) + len(calls)
        if isinstance(reply.usage, tuple):
            read, written = reply.usage
        model = self.server.model
        with model.lock:
            model.answered.append(body)
            model.tokens += (total := read + written + reply.reasoning)
            head = {"id": f"chatcmpl-{len(model.answered)}", "created": 1, "model": body["model"]}
        counts = {"prompt_tokens": read, "completion_tokens": written}
        if reply.cached:
            counts["prompt_tokens_details"] = {"cached_tokens": reply.cached}
        usage = {"usage": {**counts, "total_tokens": total}} if reply.usage else {}

        if not body.get("stream"):
            text = None if reply.text is None else "".join(words)
            message = {"role": "assistant", "content": text}
            if calls:
                message["tool_calls"] = calls
            choice = {"index": 0, "message": message, "finish_reason": finish}
            self._send({**head, "object": "chat.completion", "choices": [choice], **usage})
            return

        def event(**fields):
            chunk = json.dumps({**head, "object": "chat.completion.chunk", **fields})
            self.wfile.write(f"data: {chunk}\n\n".encode())

        def delta(finish=None, **fields):
            event(choices=[{"index": 0, "delta": fields, "finish_reason": finish}])

        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        delta(role="assistant")
        for word in words[: reply.breaks_after]:
            delta(content=word)
        if reply.pause is not None:
            reply.pause.arrived.set()
            for _ in range(int(PATIENCE_S / RAMBLE_S)):
                if reply.pause.ended.wait(RAMBLE_S):
                    break
                if reply.rambles:
                    delta(content=words[-1])
        if reply.breaks_after is not None:
            return
        for number, call in enumerate(calls):
            delta(tool_calls=[{"index": number, **call}])
        delta(finish)
        if usage and (body.get("stream_options") or {}).get("include_usage"):
            event(choices=[], **usage)
        self.wfile.write(b"data: [DONE]\n\n")

    def _send_events(self, events):
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        for each in events:
            text = (
                each if isinstance(each, str) else f"data: {json.dumps(each, ensure_ascii=False)}"
            )
            self.wfile.write(f"{text}\n\n".encode())

    def _send(self, value):
        data = value if isinstance(value, bytes) else json.dumps(value).encode()
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)
