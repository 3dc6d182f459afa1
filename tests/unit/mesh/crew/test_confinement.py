"""When a crew's sandbox is on, and what the crew says about it."""

from types import SimpleNamespace

import pytest

from mesh.crew.confinement import check_sandbox, sandbox_report
from mesh.crew.errors import CrewError
from mesh.crew.host import Host
from mesh.crew.settings import read_settings


def settings_of(folder, text, agents=("codex",), flag=None):
    (folder / "crew.toml").write_text(text)
    return read_settings(folder, folder, "backlog", agents, None, flag)


@pytest.mark.parametrize(
    ("text", "agents", "flag", "outside"),
    [
        ("", ["codex"], None, []),
        ("", ["./own"], None, None),
        ("", ["./own", "codex"], None, ["own"]),
        ('reviewers = "claude"', ["./own"], None, ["own"]),
        ("", ["./own"], True, []),
        ("[sandbox]", ["./own"], None, []),
        ("[sandbox]", ["codex"], False, None),
    ],
)
def test_the_sandbox_is_on_for_a_known_agent_or_if_it_is_asked_for(
    tmp_path, text, agents, flag, outside
):
    report = sandbox_report(settings_of(tmp_path, text, agents, flag))
    assert (report and report["outside"]) == outside


@pytest.mark.parametrize(
    ("known_at", "flag", "stops"),
    [("bob", None, True), ("", None, False), ("bob", False, False), ("bob", True, False)],
)
def test_a_run_without_a_sandbox_stops_for_another_hosts_known_agent_unless_it_has_waived_that(
    tmp_path, known_at, flag, stops
):
    board = SimpleNamespace(header=lambda: None, known_agents_host=lambda: known_at)
    settings, branch = settings_of(tmp_path, "", ["./own"], flag), SimpleNamespace(remote="origin")

    why = Host(settings, None, branch, board, dict).overruled()

    assert ("a known agent has joined the crew at bob" in why) == bool(why) == stops


def test_the_variables_that_a_test_might_miss_are_named(tmp_path, monkeypatch):
    names = {"DATABASE_URL", "SHOP_KEY", "OLDPWD", "LC_ALL"}
    for name in names:
        monkeypatch.setenv(name, "C")
    report = sandbox_report(settings_of(tmp_path, '[sandbox]\nenv = "SHOP_*"'))
    assert names.intersection(report["dropped"]) == {"DATABASE_URL"}


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("sandbox = false", "pass --no-sandbox"),
        ("[sandbox]\nraed = []", "did you mean read"),
        ("[sandbox]\nread = [1]", "`sandbox.read.0.` is not valid"),
        ('[sandbox]\nread = "~"', "name the files or folders in there"),
        ('[sandbox]\nwrite = "/"', "cannot be given all of /"),
        ('[sandbox]\nwrite = "gone"', "gone for the sandbox to write to"),
        ('[sandbox]\nenv = "$A"', "cannot name a variable"),
        ('[agents.codex]\nargs = "exec"', "has to begin with an option"),
        ('[agents.own]\ncommand = "a"\nargs = "-b"', "is for a known agent"),
    ],
)
def test_a_setting_that_cannot_be_used_is_refused(tmp_path, text, error):
    with pytest.raises(CrewError, match=error):
        settings_of(tmp_path, text)


def test_without_bubblewrap_only_a_crew_with_a_sandbox_is_refused(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    check_sandbox(settings_of(tmp_path, "", flag=False))
    with pytest.raises(CrewError, match=r"(package bubblewrap|needs Linux).*--no-sandbox"):
        check_sandbox(settings_of(tmp_path, ""))
