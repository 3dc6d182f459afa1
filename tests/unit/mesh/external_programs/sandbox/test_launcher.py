"""What a command in a confined clone can see and leave behind, with the real bubblewrap."""

import contextlib
import json
import os
import signal
from pathlib import Path

import pytest

from mesh.external_programs.checkouts import FOR_TESTS
from mesh.external_programs.clones import Clones
from mesh.external_programs.git import unchecked
from mesh.external_programs.guard import now
from mesh.external_programs.guarded import Deadlines, Order
from mesh.external_programs.sandbox import accounts
from mesh.external_programs.sandbox.access import Access
from mesh.external_programs.sandbox.launcher import TESTS, Needs, Sandbox
from tests.support.processes.commands import git, repository, sh
from tests.support.processes.sandboxes import needs_sandbox

pytestmark = needs_sandbox


@pytest.fixture
def home(git_home, monkeypatch):
    (git_home / "home").mkdir()
    monkeypatch.setenv("HOME", str(git_home / "home"))
    monkeypatch.delenv("CODEX_HOME", raising=False)
    return git_home / "home"


@pytest.fixture
def repo(home):
    return repository(home / "repo")


@pytest.fixture
def clone_of(repo):
    def make(owner="agent", **access):
        purpose = FOR_TESTS if owner == TESTS else "attempts"
        clone = Clones(repo, purpose, Sandbox(Access(**access).at(repo), owner)).add("one")
        held.callback(clone.release)
        return clone

    with contextlib.ExitStack() as held:
        yield make


def launch(clone, script, account=None, look=lambda guard, printed: None):
    printed = bytearray()
    order = Order(["sh", "-c", script], dict(os.environ), clone.cwd, grace_s=60)
    run = clone.launcher(Needs((), account=account))
    ending = run(order, b"", printed.extend, printed.extend, lambda guard: look(guard, printed))
    return ending, printed.decode().strip()


def said(clone, script, account=None):
    ending, text = launch(clone, script, account)
    assert ending.status == 0, (ending, text)
    return text


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
        (folder / name).chmod(0o755 if text.startswith("#!") else 0o644)


def test_toolchains_are_readable_but_not_the_credentials_beside_them(
    clone_of, home, repo, monkeypatch
):
    write(home, {
        ".cargo/bin/one": "#!/bin/sh\necho 1", ".cargo/credentials.toml": "key",
        ".local/share/keyrings/login": "key", ".local/share/pipx/two/pyvenv.cfg": "",
        ".local/share/pipx/two/bin/two": "#!/bin/sh\ncat ~/.local/share/pipx/two/data",
        ".local/share/pipx/two/data": "2\n", "three": "#!/bin/sh\necho 3", "diary": "key",
        "scripts/four.sh": "echo 4", "scripts/.env": "key",
    })  # fmt: skip
    sh(
        home,
        "mkdir .local/bin; ln -s ../share/pipx/two/bin/two .local/bin; ln -s ~/diary .local/bin",
    )
    monkeypatch.setenv("PATH", f"{home}/.cargo/bin:{home}/.local/bin:{home}:/usr/bin:/bin")
    script = "sh -lc 'one; two; three'; sh ~/scripts/four.sh; ! grep -Rsx key ~/. | grep ."
    assert said(clone_of(), script).split() == ["1", "2", "3", "4"]


def test_the_user_adds_paths_and_variables_but_never_the_git_folder(
    clone_of, home, repo, monkeypatch
):
    write(home, {"data/in": "tea", "out/.keep": ""})
    monkeypatch.setenv("SHOP_A", "a")
    monkeypatch.setenv("SHOPPING", "hidden")
    clone = clone_of(read=["~/data", ".", "~/no"], write=["../out"], env=["SHOP_*", "B=b"])
    script = f"""cp ~/data/in ~/out; ! touch ~/data/new 2> /dev/null || echo written
    echo $SHOP_A$B$SHOPPING; cat {repo}/old; ls {repo}/.git"""
    assert said(clone, script).split() == ["ab", "old", "objects"]
    assert (home / "out/in").read_text() == "tea"


def test_git_works_with_the_users_name_and_without_their_credentials(clone_of, repo):
    git(repo, "remote", "add", "origin", "https://me:made-up@git.example.org/shop")
    git(repo, "config", "http.https://git.example.org/.extraheader", "Authorization: made-up")
    git(repo, "config", "url.https://made-up@git.example.org/.insteadOf", "shop:")
    git(repo, "config", "--global", "hub.oauthtoken", "made-up")
    git(repo, "config", "--global", "commit.gpgsign", "true")
    script = "git commit -q --allow-empty -m Two; git log --format=%an; ! grep -r made-up .git"
    assert said(clone_of(), script).split() == ["Me", "test"]


def test_links_that_a_command_leaves_lead_no_later_write_outside(clone_of, home, repo, monkeypatch):
    write(home, {"victim": "whole", "tools/bin/one": "#!/bin/sh\necho 1"})
    clone, index = clone_of(), (repo / ".git/index").read_bytes()
    said(clone, f"""ln -sf ~/victim .git/HEAD; ln -sf {repo}/.git/index .git/index; echo x > new
    ln -sf ~/victim ~/.profile; ln -s {repo}/src ~/tools
    ! mv .git away 2> /dev/null""")  # fmt: skip
    monkeypatch.setenv("PATH", f"{home}/tools/bin:/usr/bin:/bin")

    assert said(clone, "one") == "1"
    assert not any(path.is_symlink() for path in (clone.path / ".git").iterdir())
    assert clone.change().files == ["new"]
    assert ((home / "victim").read_text(), os.listdir(repo / "src")) == ("whole", ["kept"])
    assert (repo / ".git/index").read_bytes() == index


def test_staging_for_a_hook_obeys_no_setting_that_a_command_has_written(clone_of, home, repo):
    clone = clone_of()
    said(clone, f"""git config filter.x.clean 'touch {home}/ran; cat'
    echo '* filter=x' > .gitattributes""")  # fmt: skip
    clone.stage(clone.files(unchecked)[1], clone.path / ".git/other", unchecked)
    assert ((clone.path / ".git/other").exists(), (home / "ran").exists()) == (True, False)


def test_only_caches_are_passed_on_and_only_by_agents_and_trusted_tests(clone_of, repo):
    def visit(owner, mark, is_trusted=False):
        clone = clone_of(owner)
        clone.room.keeps_caches |= is_trusted
        script = f"mkdir -p ~/.cache; cat ~/.cache/log ~/.npmrc 2> /dev/null; echo {mark}"
        seen = said(clone, f"{script} | tee -a ~/.cache/log >> ~/.npmrc")
        clone.remove()
        assert os.listdir(clone.path.parent) == []
        return seen.split()

    assert (visit("agent", "a"), visit(TESTS, "start", is_trusted=True)) == ([], [])
    assert (visit(TESTS, "change"), visit(TESTS, "other")) == (["start"], ["start"])
    assert (visit("agent", "b"), visit("agent", "c")) == (["a"], ["a", "b"])


def test_a_stopped_command_has_its_grace_period_and_a_killed_one_is_known_as_such(clone_of, repo):
    def stop(guard, printed):
        if printed:
            guard.renew(Deadlines(now(), now() + 60))

    clone = clone_of()
    script = "trap 'sleep 0.2; echo saved; exit' TERM; sleep 600 & echo began; wait"
    ending, text = launch(clone, script, look=stop)
    assert (ending.is_overdue, text.split()) == (True, ["began", "saved"])
    assert launch(clone, "kill -9 $$")[0].status == -signal.SIGKILL


def test_only_an_agent_gets_its_login_and_only_its_refresh_comes_back(
    clone_of, home, repo, monkeypatch
):
    settings = 'model = "m"\n[model_providers.own]\nenv_key = "OWN_KEY"\n'
    login = json.dumps({"tokens": {"refresh_token": "old"}})
    write(home / ".codex", {"config.toml": settings, "auth.json": login, "history.jsonl": ""})
    monkeypatch.setenv("OWN_KEY", "own")
    monkeypatch.setenv("ANTHROPIC_API_KEY", "another agent's")
    clone = clone_of()
    script = """cd ~/.codex; ls; echo $OWN_KEY$ANTHROPIC_API_KEY; sed -i s/old/new/ auth.json
    echo planted | tee config.toml > AGENTS.md"""

    assert said(clone, script, accounts.CODEX).split() == ["auth.json", "config.toml", "own"]
    assert said(clone, "ls ~/.codex; echo $OWN_KEY") == ""
    assert "new" in (home / ".codex/auth.json").read_text()
    assert (home / ".codex/config.toml").read_text() == settings
    assert not (home / ".codex/AGENTS.md").exists()


def test_gemini_gets_the_key_that_its_dialog_has_saved(clone_of, home):
    write(home / ".gemini", {"gemini-credentials.json": "0a:1b:2c"})
    clone, script = clone_of(), "cd ~/.gemini && cat gemini-* && echo > gemini-credentials.json"

    assert said(clone, script, accounts.GEMINI) == "0a:1b:2c"
    assert said(clone, "ls ~/.gemini") == ""
    assert (home / ".gemini/gemini-credentials.json").read_text() == "0a:1b:2c"


def test_an_agent_sees_the_projects_settings_as_the_user_has_them(clone_of, repo):
    write(repo, {".claude/settings.json": "user", ".claude/settings.local.json": "local"})
    clone = clone_of()
    write(clone.path, {".claude/settings.json": "change", ".mcp.json": "change"})

    assert said(clone, "cat .claude/* .mcp.json", accounts.CLAUDE) == "userlocal{}"
    assert clone.change().files == [".claude/settings.json", ".mcp.json"]
    assert (clone.path / ".claude/settings.json").read_text() == "change"
    (clone.path / ".mcp.json").unlink()
    (clone.path / ".mcp.json").symlink_to(Path("/usr/elsewhere"))
    assert "leads out of the clone" in launch(clone, "true", accounts.CLAUDE)[0].error
