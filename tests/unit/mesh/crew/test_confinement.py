"""When a crew's sandbox is on, and what the crew says about it."""

from types import SimpleNamespace

import pytest

from mesh.crew.board import CrewBoard
from mesh.crew.confinement import SandboxRule, check_sandbox, sandbox_report
from mesh.crew.errors import CrewError
from mesh.crew.host import Host
from mesh.crew.records import Names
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


OWN, KNOWN = "./own", "codex"


class Entries(dict):
    put = dict.__setitem__


@pytest.fixture
def hosts(tmp_path, monkeypatch):
    """Give the hosts of one crew. They share a blackboard, and start as a run does."""
    monkeypatch.setattr("mesh.crew.confinement.require_sandbox", lambda instead: None)
    board = CrewBoard(SimpleNamespace(board=Entries()), Names("crew"))

    def start(name, agent, flag=None, *, is_forced=False, is_shared=True):
        rule = SandboxRule(name, is_shared=is_shared, is_forced=is_forced)
        settings = rule.followed(settings_of(tmp_path, "", [agent], flag), board)
        rule.share(settings, board)
        host = Host(settings, None, SimpleNamespace(remote="origin" * is_shared), board, dict)
        assert not host.overruled()
        return host

    return SimpleNamespace(start=start, board=board)


@pytest.mark.parametrize(("agent", "flag"), [(KNOWN, None), (OWN, True)])
def test_once_one_host_has_a_sandbox_no_other_tests_without_one(hosts, agent, flag):
    silent, waiving = hosts.start("bob", OWN), hosts.start("cy", OWN, False)

    hosts.start("ann", agent, flag)

    assert all("the changes of ann need a sandbox" in it.overruled() for it in (silent, waiving))
    assert hosts.start("bob", OWN).settings.sandbox is not None
    with pytest.raises(CrewError, match=r"changes of ann need a sandbox.*--force"):
        hosts.start("cy", OWN, False)


def test_a_host_takes_back_only_its_own_need_unless_it_is_forced(hosts):
    ann, _ = hosts.start("ann", OWN, True), hosts.start("bob", OWN, True)
    with pytest.raises(CrewError, match="changes of ann need"):
        hosts.start("bob", OWN, False)
    assert hosts.start("cy", OWN, is_forced=True).settings.sandbox is not None

    hosts.start("bob", OWN, False, is_forced=True)

    assert "turned the crew's sandbox off" in ann.overruled()
    assert hosts.start("bob", OWN, False).settings.sandbox is None
    hosts.start("ann", OWN, True)
    assert hosts.start("ann", OWN).settings.sandbox is None


def test_a_known_agent_without_a_sandbox_binds_only_the_hosts_that_say_nothing(hosts):
    hosts.start("ann", KNOWN, False)

    assert hosts.start("bob", OWN).settings.sandbox is not None
    assert hosts.start("cy", KNOWN, False).settings.sandbox is None
    assert hosts.start("ann", KNOWN, False).settings.sandbox is None


def test_in_a_crew_of_release_0_7_the_host_of_a_known_agent_requires_a_sandbox(hosts):
    hosts.board.put_known_agents_host("ann")

    assert hosts.start("bob", OWN).settings.sandbox is not None
    with pytest.raises(CrewError, match="changes of ann need"):
        hosts.start("cy", OWN, False)
    assert hosts.start("moved", KNOWN, False, is_shared=False).settings.sandbox is None
    hosts.board.put_known_agents_host("ann")
    assert hosts.start("ann", KNOWN, False).settings.sandbox is None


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
