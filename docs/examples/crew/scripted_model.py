"""Stands in for a language model, at http://127.0.0.1:PORT/v1. It knows the shop's four bugs."""

import http.server
import itertools
import json
import re
import sys
from typing import Any

EDITS = {
    "count": ("sum(cents for", "sum(cents * count for"),
    "discount": ("+ discount", "- discount"),
    "cents": ("{cents % 100}", "{cents % 100:02}"),
    "receipt": ("join(lines)", 'join([*lines, f"total {price(total(items))}"])'),
}
DOUBTS = itertools.cycle(["yes", "no"])

Move = str | tuple[str, dict[str, Any]]
"""An answer, or the name and the arguments of a tool to call."""


def next_move(prompt: str, results: list[str]) -> Move:
    """Return what the model does after a prompt and the results of its tool calls so far."""
    if "yes or no" in prompt:  # The reviewers disagree about the receipt.
        return next(DOUBTS) if "Bug: receipt" in prompt else "yes"
    if "from the queue fix" not in prompt:
        moves = [edit(prompt, ".")]
    elif not results:
        return "work_take", {"queue": "fix", "taker": "bob", "worktree": True}
    elif taken := re.search(r'"ticket": ?"([^"]+)".*"worktree": ?"([^"]+)"', results[0], re.S):
        moves = [
            edit(results[0], taken[2]),
            ("work_finish", {"ticket": taken[1], "result": "Done."}),
        ]
        results = results[1:]
    else:
        return "There is no task."
    return moves[len(results)] if len(results) < len(moves) else "I have fixed it."


def edit(task: str, folder: str) -> Move:
    old, new = EDITS[re.findall(r"Fix the bug '(\w+)'", task)[0]]
    return "edit", {"path": f"{folder}/till.py", "old": old, "new": new}


def message_of(move: Move) -> dict[str, Any]:
    if isinstance(move, str):
        return {"role": "assistant", "content": move}
    function = {"name": move[0], "arguments": json.dumps(move[1])}
    call = {"index": 0, "id": move[0], "type": "function", "function": function}
    return {"role": "assistant", "content": None, "tool_calls": [call]}


class Handler(http.server.BaseHTTPRequestHandler):
    """OpenAI's chat completions, without streaming."""

    def do_POST(self) -> None:
        """Answer one request."""
        kind, body = self.reply(json.loads(self.rfile.read(int(self.headers["content-length"]))))
        self.send_response(200)
        self.send_header("content-type", kind)
        self.end_headers()
        self.wfile.write(body.encode())

    def reply(self, request: dict[str, Any]) -> tuple[str, str]:
        """Return the media type and the body of the answer."""
        choice = {"index": 0, "message": message_of(self.move(request)), "finish_reason": "stop"}
        usage = {"prompt_tokens": 100, "completion_tokens": 10, "total_tokens": 110}
        return "application/json", json.dumps({"choices": [choice], "usage": usage})

    def move(self, request: dict[str, Any]) -> Move:
        """Return the next move in a request's conversation."""
        messages = request["messages"]
        prompt = " ".join(str(it["content"]) for it in messages if it["role"] == "user")
        return next_move(prompt, [it["content"] for it in messages if it["role"] == "tool"])

    def log_message(self, *_: Any) -> None:
        """Keep the terminal quiet."""


if __name__ == "__main__":
    http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
