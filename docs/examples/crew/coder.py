"""A very small coding agent, which stands in for Codex or any other.

`coder.py` does the task on its stdin. `coder.py COMMAND…` starts that MCP server, and takes its
tasks from the queue `fix`.
"""

import asyncio
import json
import os
import sys
from pathlib import Path
from typing import Any

import httpx2

MODEL, URL = os.environ["CREW_MODEL"].split("@")
TURNS = 30
TEXT = {"type": "string"}


def tool(name: str, description: str, parameters: dict[str, Any]) -> dict[str, Any]:
    function = {"name": name, "description": description, "parameters": parameters}
    return {"type": "function", "function": function}


def texts(*names: str) -> dict[str, Any]:
    return {"type": "object", "properties": dict.fromkeys(names, TEXT), "required": names}


FILE_TOOLS = [
    tool("read", "Returns a file's text.", texts("path")),
    tool("edit", "Replaces the text old in a file with new.", texts("path", "old", "new")),
]


class Coder:
    """One conversation, in which the model can use only the files of its task's worktree."""

    def __init__(self, worktree: Path | None, mesh: Any = None) -> None:
        self.worktree, self.mesh = worktree, mesh
        self.usage = {"prompt_tokens": 0, "completion_tokens": 0}

    async def converse(self, prompt: str, tools: list[dict[str, Any]]) -> str:
        """Let the model call tools until it answers."""
        messages: list[dict[str, Any]] = [{"role": "user", "content": prompt}]
        async with httpx2.AsyncClient(base_url=URL, timeout=600) as http:
            for _ in range(TURNS):
                request = {"model": MODEL, "messages": messages, "tools": tools}
                reply = (
                    (await http.post("chat/completions", json=request)).raise_for_status().json()
                )
                self.usage = {key: n + reply["usage"][key] for key, n in self.usage.items()}
                messages.append(message := reply["choices"][0]["message"])
                if not message.get("tool_calls"):
                    return message["content"]
                for call in message["tool_calls"]:
                    text = await self.use(**call["function"])
                    messages.append({"role": "tool", "tool_call_id": call["id"], "content": text})
        raise RuntimeError(f"the model has not finished in {TURNS} turns")

    async def use(self, name: str, arguments: str) -> str:
        """Call a tool, and return what the model is told."""
        try:
            if self.mesh is None or name in ("read", "edit"):
                return self.use_file(**json.loads(arguments))
            result = await self.mesh.call_tool(name, json.loads(arguments))
        except (OSError, TypeError, ValueError) as error:
            return f"That has failed: {error}"
        if path := (result.structured_content or {}).get("worktree"):
            self.worktree = Path(path)
        return result.content[0].text

    def use_file(self, path: str, old: str | None = None, new: str = "") -> str:
        """Read a file, or edit it."""
        top = self.worktree
        if top is None or not (file := (top / path).resolve()).is_relative_to(top):
            raise ValueError("you may use only the files in your task's worktree")
        text = file.read_text()
        if old is not None:
            if text.count(old) != 1:
                raise ValueError("the old text must occur exactly once")
            file.write_text(text := text.replace(old, new))
        return text


async def take_tasks(command: list[str]) -> None:
    from mcp import Client, StdioServerParameters

    server = StdioServerParameters(command=command[0], args=command[1:], env=dict(os.environ))
    async with Client(server) as mesh:
        listed = [it for it in (await mesh.list_tools()).tools if it.name.startswith("work_")]
        tools = FILE_TOOLS + [tool(it.name, it.description, it.input_schema) for it in listed]
        prompt = f"{mesh.instructions}\n\nYou are Bob. Take one task from the queue fix, and stop."
        while True:
            # Looking costs no tokens, so the model is woken only if there is work.
            queue = (await mesh.call_tool("work_list", {"queue": "fix"})).structured_content
            if queue and queue["ready"]:
                print(await Coder(None, mesh).converse(prompt, tools), flush=True)
            await asyncio.sleep(0.5)


if sys.argv[1:]:
    asyncio.run(take_tasks(sys.argv[1:]))
else:
    coder = Coder(Path.cwd())
    answer = asyncio.run(coder.converse(sys.stdin.read(), FILE_TOOLS))
    print(json.dumps({"answer": answer, "usage": coder.usage}))
