"""The coding agents that `--agent` names: how each is run, and how its output is read."""

import json
import os
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from mesh.external_programs import codex_records
from mesh.external_programs.agent_events import (
    ClaudeEvents,
    CodexEvents,
    Events,
    GeminiEvents,
    OpenCodeEvents,
)
from mesh.external_programs.sandbox import accounts, nesting
from mesh.external_programs.sandbox.access import Access, home_folder
from mesh.external_programs.sandbox.accounts import Account

RESERVED_USD, TIMEOUT_S = 2.0, 1800.0
"""What an attempt of a known agent may cost and how long it may take, unless the user says."""
CONTINUED = (
    "\n\nAn earlier attempt at this task was interrupted. Its changes are already in the files, "
    "and `git diff --cached` shows them. Check them, and continue from there.\n"
)
"""What is added to the prompt of an agent that continues from saved work."""


class KnownAgent(NamedTuple):
    """A coding agent, which reads its prompt from stdin and prints lines of JSON.

    Attributes:
        words: Its command.
        confined: Its command in the sandbox, where it may run any command.
        fields: The fields of its output, by the names of the options of `add_command`.
        events: Reads its transcript and its usage limit.
        account: Where it has its login and its settings.
        allowing: Returns the words that let it run some commands outside the sandbox.
        budget_flag: The flag that limits the dollars that it spends.
        folder_flag: The flag that lets it write to a folder, if it has a sandbox of its own.
        variables: Returns the variables that it needs, given those that it would get.
        model_in: Returns the model of its settings, given its variables and its command.
        requests_in: Returns the usage of each request that it has recorded in its folder.
        fitted: Returns its command as this host can run it, or raises a `ValueError`.
    """

    words: Sequence[str]
    confined: Sequence[str]
    fields: Mapping[str, str]
    events: type[Events]
    account: Account
    allowing: Callable[[Sequence[str], Path], list[str]] = lambda commands, folder: []
    budget_flag: str = ""
    folder_flag: str = ""
    variables: Callable[[Mapping[str, str]], dict[str, str]] = lambda env: {}
    model_in: Callable[[Mapping[str, str], Sequence[str]], str] = lambda env, words: ""
    requests_in: Callable[[Path], list[Any]] = lambda folder: []
    fitted: Callable[[nesting.Start], list[str]] = lambda start: list(start.words)


def _opencode_variables(env: Mapping[str, str]) -> dict[str, str]:
    """Add our plugin to the settings of one run, and let that go on after a denied call."""
    name, plugin = "OPENCODE_CONFIG_CONTENT", accounts.OPENCODE.reads[0].as_uri()
    try:
        given = json.loads(env.get(name) or "{}")
        added = {
            "plugin": [*given.get("plugin", ()), plugin],
            "experimental": {"continue_loop_on_deny": True, **given.get("experimental", {})},
        }
        return {name: json.dumps(given | added)}
    except (ValueError, TypeError, AttributeError):
        raise ValueError(f"${name} must be a JSON object without comments") from None


def _claude_allowing(commands: Sequence[str], folder: Path) -> list[str]:
    """Claude Code ignores the rules of a project in a folder that it does not trust."""
    files = [it / ".claude/settings.json" for it in (folder, *folder.parents)]
    tops = [number for number, it in enumerate(files, 1) if (it.parents[1] / ".git").exists()]
    found = [f"--settings={it}" for it in files[: min(tops, default=0)] if it.is_file()]
    return [*found[:1], *(f"--allowedTools=Bash({each}:*)" for each in commands)]


_CODEX = ("codex", "exec", "--json", "--sandbox", "workspace-write")
_CLAUDE = ("claude", "-p", "--output-format", "stream-json", "--verbose", "--permission-mode",
           "acceptEdits")  # fmt: skip
_GEMINI = ("gemini", "--output-format", "stream-json", "--skip-trust", "--approval-mode")
_OPENCODE = ("opencode", "run", "--format", "json")
_READING_GIT = ("git show", "git diff", "git log", "git status")
"""What our prompts recommend. Only Gemini CLI has to be allowed these."""
KNOWN_AGENTS = {
    "codex": KnownAgent(
        [*_CODEX, "--ephemeral"],
        _CODEX,
        {"result": "item.text", "tokens": "usage"},
        CodexEvents,
        accounts.CODEX,
        folder_flag="--add-dir",
        model_in=codex_records.configured_model,
        requests_in=codex_records.requests_in,
        fitted=nesting.fit_codex,
    ),
    "claude": KnownAgent(
        _CLAUDE,
        [*_CLAUDE, "--allowedTools=Bash,Read"],
        {"result": "result", "error": "is_error", "cost": "total_cost_usd", "tokens": "usages.*"},
        ClaudeEvents,
        accounts.CLAUDE,
        _claude_allowing,
        budget_flag="--max-budget-usd",
        fitted=nesting.fit_claude,
    ),
    "gemini": KnownAgent(
        [*_GEMINI, "auto_edit"],
        [*_GEMINI, "yolo"],
        {"result": "response", "error": "error", "tokens": "usages.*"},
        GeminiEvents,
        accounts.GEMINI,
        lambda commands, folder: [
            f"--allowed-tools=run_shell_command({each})" for each in (*commands, *_READING_GIT)
        ],
        fitted=nesting.fit_gemini,
    ),
    "opencode": KnownAgent(
        _OPENCODE,
        [*_OPENCODE, "--auto"],
        {"result": "part.text", "error": "error", "cost": "part.cost", "tokens": "part.tokens"},
        OpenCodeEvents,
        accounts.OPENCODE,
        variables=_opencode_variables,
    ),
}


def known_agent(name: str) -> KnownAgent:
    """Return a known agent.

    Raises:
        ValueError: No such agent is known.
    """
    if name not in KNOWN_AGENTS:
        raise ValueError(f"`agent` must be one of {', '.join(KNOWN_AGENTS)}, not {name!r}")
    return KNOWN_AGENTS[name]


def usual_words(
    known: KnownAgent, folder: Path, may_run: Sequence[str], access: Access | None
) -> list[str]:
    """Return an agent's command for a folder of the user's.

    Args:
        known: The agent.
        folder: The folder.
        may_run: Shell lines, such as the test command, that it must be allowed to run.
        access: What its sandbox has, if it is confined.
    """
    if access is not None:
        writable = [str(home_folder()), *filter(os.path.isdir, access.write)]
        return [
            *known.confined,
            *(f"{known.folder_flag}={it}" for it in writable if known.folder_flag),
        ]
    # The agents judge each command of a line by itself, and their rules cannot hold some signs.
    parts = [part for each in may_run for part in re.split(r"&&|\|\||[;|\n]", each)]
    commands = [re.split(r"[(),]", part)[0].strip() for part in parts]
    return [*known.words, *known.allowing(list(dict.fromkeys(filter(None, commands))), folder)]


def completed(
    known: KnownAgent, usual: Sequence[str], given: Sequence[str], model: str, usd: Any
) -> list[str]:
    """Return an agent's usual command with its model, its budget and the user's options."""
    flags = {word.partition("=")[0] for word in given}
    added = ["--model", model] if model and not flags & {"--model", "-m"} else []
    if known.budget_flag and usd and known.budget_flag not in flags:
        added += [known.budget_flag, str(usd)]
    return [*usual, *added, *given]
