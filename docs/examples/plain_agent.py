"""An agent that needs only a socket and JSON. Run it as `plain_agent.py SOCKET`.

You can follow this pattern in any language. The agent runs one job at a time, and reads no messages
meanwhile. If a cancelled job does not stop within two seconds, the peer may close the connection.
The agent then exits, so run it under a supervisor that restarts it.
"""

import json
import socket
import sys

SKILL = {
    "name": "reverse",
    "description": "Reverses a text.",
    "input_schema": {
        "type": "object",
        "properties": {"text": {"type": "string"}},
        "required": ["text"],
    },
    "output_schema": {"type": "string"},
}


def main() -> None:
    peer = socket.socket(socket.AF_UNIX)
    peer.connect(sys.argv[1])
    lines = peer.makefile("rw", encoding="utf-8")

    def say(**message: object) -> None:
        print(json.dumps(message), file=lines, flush=True)

    say(type="hello", role="worker", name="plain_agent")
    say(type="register", agent="plain", skills=[SKILL])
    for line in lines:
        message = json.loads(line)
        if message["type"] == "refused":
            sys.exit(f"the peer refused: {message['kind']}: {message['message']}")
        if message["type"] == "goodbye":
            return
        if message["type"] == "run":
            for job in message["jobs"]:
                value = job["input"]["text"][::-1]
                say(type="ended", ends=[{"job": job["job"], "status": "ok", "value": value}])


if __name__ == "__main__":
    main()
