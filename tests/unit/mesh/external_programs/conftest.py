"""A home for git, without this user's settings and checkouts."""

import pytest

from tests.support.processes.commands import repository, sh

SETTINGS = """[user]\nname=Me\nemail=me@example.org\n[init]\ndefaultBranch=main
[protocol "file"]\nallow=always\n"""


@pytest.fixture
def git_home(tmp_path, monkeypatch):
    (tmp_path / "gitconfig").write_text(SETTINGS)
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / "gitconfig"))
    monkeypatch.setenv("GIT_CONFIG_NOSYSTEM", "1")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return tmp_path


@pytest.fixture
def repo(git_home):
    return repository(git_home / "repo")


@pytest.fixture
def vendored(repo):
    """`repo` with the submodule `vendor`, whose remote has got one more commit since."""
    lib = repository(repo.parent / "lib")
    sh(repo, "git submodule add -q ../lib vendor; git commit -qm Vendor")
    sh(lib, "echo newer > old; git commit -qam Newer")
    return repo
