"""Finds out whether an agent's own sandbox works here, before the agent is paid.

Codex starts a bubblewrap for each command, and so do Claude Code and Gemini CLI if their settings
say so. If that fails, the agent still asks its model, but cannot do anything. Each function here
returns the command with which its agent can work, or raises a `ValueError` that says what to try.
"""

import contextlib
import json
import re
import shutil
from collections.abc import Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from mesh.external_programs.sandbox import accounts, bubblewrap
from mesh.external_programs.sandbox.toolchains import text_of

_BYPASS = "--dangerously-bypass-approvals-and-sandbox"
_CONFIGURING = ("-c", "--config", "-p", "--profile", "--enable", "--disable")
_ONLY_THE_NETWORK = (
    "-c", 'default_permissions="stigmesh"',
    "-c", 'permissions.stigmesh.filesystem={":root"="write"}',
)  # fmt: skip
"""With every file writable, Codex needs no bubblewrap, and closes the network with seccomp."""


class Start(NamedTuple):
    """How an agent is about to be started.

    Attributes:
        folder: The user's folder, which has the project's settings.
        is_confined: Whether it runs in our sandbox.
    """

    words: Sequence[str]
    env: Mapping[str, str]
    folder: Path
    is_confined: bool

    def options(self) -> list[tuple[str, str]]:
        """Return each word with the one after it, which is its value if it is an option."""
        return [*pairwise(it for word in self.words for it in word.split("=", word[:2] == "--"))]

    def settings(self, account: accounts.Account, *names: str) -> list[str]:
        """Return the texts of the user's and the project's settings, the weakest first."""
        own, above = account.folders[0], [self.folder, *self.folder.parents]
        depth = next((number for number, it in enumerate(above) if (it / ".git").exists()), 0)
        folders = [own.outside(self.env), *(it / own.usual for it in above[depth::-1])]
        return [text_of(folder / name) for folder in folders for name in names]


def fit_codex(start: Start) -> list[str]:
    """Leave the files to our sandbox if Codex cannot make its own inside that."""
    words, env, is_confined = list(start.words), start.env, start.is_confined
    if {_BYPASS, "--yolo"} & {*words} or not bubblewrap.failure_for_agents(is_confined):
        return words
    if (program := shutil.which(words[0], path=env.get("PATH"))) is None:
        return words
    given = [it for pair in start.options() if pair[0] in _CONFIGURING for it in pair]

    def failure(options: Sequence[str]) -> str:
        trial = [program, "sandbox", *options, *given, "--", "/bin/sh", "-c", ":"]
        return bubblewrap.failure_of(trial, env, is_confined=is_confined)

    # Codex has a bubblewrap of its own for hosts without one, and older releases need none.
    why = failure(["-c", 'sandbox_mode="workspace-write"'])
    if not why or not (is_confined or "bwrap" in why):
        return words
    if is_confined:
        name = "sandbox_workspace_write.network_access"
        projects = start.settings(accounts.CODEX, "config.toml")[1:]
        is_open = accounts.codex_setting(name, env, words, projects[::-1]) is True
        network = f"permissions.stigmesh.network.enabled={json.dumps(is_open)}"
        if not failure(options := [*_ONLY_THE_NETWORK, "-c", network]):
            at = words.index("--sandbox")
            return [*words[:at], *options, *words[at + 2 :]]
    raise _refusal("Codex", why, f"give it the option {_BYPASS}", start)


def fit_claude(start: Start) -> list[str]:
    """Refuse settings that turn Claude Code's sandbox on where it cannot be made."""
    texts = start.settings(accounts.CLAUDE, "settings.json", "settings.local.json")
    given = [value for flag, value in start.options() if flag == "--settings"]
    texts += [it if it.lstrip()[:1] == "{" else text_of(start.folder / it) for it in given[-1:]]
    is_on = False
    for text in texts:
        with contextlib.suppress(ValueError, KeyError, TypeError):
            is_on = json.loads(text)["sandbox"]["enabled"] is True
    # Without these two programs it notices by itself that it has no sandbox.
    is_on &= all(shutil.which(it, path=start.env.get("PATH")) for it in ("bwrap", "socat"))
    if is_on and (why := bubblewrap.failure_for_agents(start.is_confined)):
        remedy = """give it the option --settings='{"sandbox": {"enabled": false}}'"""
        raise _refusal("Claude Code", why, remedy, start)
    return list(start.words)


def fit_gemini(start: Start) -> list[str]:
    """Refuse settings that turn Gemini CLI's sandbox for tools on where it cannot be made."""
    text = "\n".join(start.settings(accounts.GEMINI, "settings.json"))  # It may have comments.
    values = re.findall(r'"toolSandboxing"\s*:\s*(\w+)', re.sub(r"(?m)^\s*//.*", "", text))
    if values[-1:] == ["true"] and (why := bubblewrap.failure_for_agents(start.is_confined)):
        remedy = "set security.toolSandboxing to false in the project's .gemini/settings.json"
        raise _refusal("Gemini CLI", why, remedy, start)
    return list(start.words)


def _refusal(agent: str, why: str, remedy: str, start: Start) -> ValueError:
    place, then = "on this host", "Its commands then have all your rights"
    if start.is_confined:
        place = "inside another, as under Ubuntu's AppArmor profile for bubblewrap"
        then = "Its commands are then still confined to its clone, but can reach the network"
    return ValueError(
        f"{agent} could not run any command, because its own sandbox cannot be made {place}: "
        f"{why!r}. To do without that one, {remedy}. {then}"
    )
