"""An agent whose own sandbox cannot be made gets a command that works, or is refused."""

import os

import pytest

from mesh.external_programs.runners import command_runner
from tests.support.processes.commands import repository
from tests.support.processes.sandboxes import forbid_nesting, needs_sandbox

pytestmark = needs_sandbox
BYPASS = "--dangerously-bypass-approvals-and-sandbox"
NESTS = "exec bwrap --unshare-user --ro-bind / / true"
CODEX = f"case $* in *default_permissions*) ;; *) {NESTS} ;; esac"
OPEN = "[sandbox_workspace_write]\nnetwork_access = true"
CLAUDE_ON, CLAUDE_OFF = '{"sandbox": {"enabled": true}}', '{"sandbox": {"enabled": false}}'
GEMINI_ON = '// Mine\n{"security": {"toolSandboxing": true}}'


@pytest.fixture
def words_on(tmp_path, monkeypatch):
    """Give a function that returns an agent's command on some kind of host."""

    def words_on(host, agent, *options, files=None, codex=CODEX, is_confined=True):
        repo, programs = repository(tmp_path / "repo"), tmp_path / "bin"
        scripts = {"codex": codex, "claude": "", "gemini": "", "socat": ""}
        if host == "flat":
            forbid_nesting(programs)
        elif host == "docker":
            scripts["bwrap"] = "echo bwrap: No permissions >&2; exit 1"
        written = {f"bin/{name}": f"#!/bin/sh\n{text}\n" for name, text in scripts.items()}
        for name, text in (written | (files or {})).items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text)
            (tmp_path / name).chmod(0o755)
        monkeypatch.setenv("PATH", f"{programs}:{os.environ['PATH']}")
        monkeypatch.setenv("HOME", str(tmp_path / "home"))
        runner = command_runner(options, agent=agent, cwd=repo, clone=True, sandbox=is_confined)
        return " ".join(runner.program.words)

    return words_on


@pytest.mark.parametrize(
    ("files", "options", "network"),
    [
        ({}, [], "false"),
        ({"home/.codex/config.toml": OPEN}, [], "true"),
        ({"repo/.codex/config.toml": OPEN}, [], "true"),
        ({"home/.codex/config.toml": OPEN}, ["-c", "sandbox_workspace_write.network_access=false"],
         "false"),
    ],
)  # fmt: skip
def test_where_sandboxes_do_not_nest_codex_keeps_its_rule_for_the_network(
    words_on, files, options, network
):
    words = words_on("flat", "codex", *options, files=files)

    assert "--sandbox" not in words
    assert f"network.enabled={network}" in words


@pytest.mark.parametrize(
    ("host", "agent", "how"),
    [
        ("flat", "codex", {"codex": NESTS}),
        ("docker", "codex", {"is_confined": False}),
        ("flat", "claude", {"files": {"home/.claude/settings.json": CLAUDE_ON}}),
        ("flat", "claude", {"files": {"repo/.claude/settings.local.json": CLAUDE_ON}}),
        ("flat", "gemini", {"files": {"home/.gemini/settings.json": GEMINI_ON}}),
    ],
)
def test_an_agent_that_could_run_no_command_is_refused(words_on, host, agent, how):
    with pytest.raises(ValueError, match=r"could not run any command.*bwrap: .*To do without"):
        words_on(host, agent, **how)


@pytest.mark.parametrize(
    ("host", "agent", "options", "how"),
    [
        ("flat", "codex", [], {"is_confined": False}),
        ("docker", "codex", [BYPASS], {"is_confined": False}),
        ("docker", "codex", [], {"is_confined": False, "codex": "echo Usage >&2; exit 2"}),
        ("flat", "claude", [], {}),
        ("flat", "claude", [f"--settings={CLAUDE_OFF}"],
         {"files": {"home/.claude/settings.json": CLAUDE_ON}}),
        ("flat", "gemini", [], {"files": {
            "home/.gemini/settings.json": GEMINI_ON,
            "repo/.gemini/settings.json": GEMINI_ON.replace("true", "false"),
        }}),
    ],
)  # fmt: skip
def test_any_other_keeps_its_command(words_on, host, agent, options, how):
    words = words_on(host, agent, *options, **how)

    assert ("--sandbox workspace-write" in words) == (agent == "codex")
