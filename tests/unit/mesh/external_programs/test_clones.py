"""Private clones, and what they do with work that a patch cannot hold."""

import hashlib

import pytest

from mesh.external_programs.changes import delivered, tree_of_change
from mesh.external_programs.clones import Clones, UnusableFilter
from mesh.external_programs.git import NoPatch, UnknownBase
from mesh.external_programs.preparation import SetupFailed
from tests.support.processes.commands import git, repository, sh, unsaved
from tests.unit.mesh.external_programs.scripts import after


@pytest.fixture
def host(repo):
    """A clone of `repo`, which has got one more commit since."""
    sh(repo.parent, "git clone -q repo host; git -C host remote set-url origin ../repo")
    sh(repo, "echo newer > newer; git add .; git commit -qm Newer")
    return repo.parent / "host"


def test_a_stash_and_another_branch_are_private_and_saved(repo):
    sh(repo, "echo mine > old; git stash -q")
    script = """! git stash pop; git switch -qc idea; echo idea > old; git commit -qam Idea
    git switch -q main; echo stashed > old; git stash -q; echo kept > new"""
    change = after(script, repo)
    assert change.files == ["new"]
    assert ["branch idea" in change.missing[0], "stash@{0}" in change.missing[1]] == [True, True]
    assert [git(repo, "show", f"{ref}:old") for ref in unsaved(repo)] == ["idea", "stashed"]
    assert (git(repo, "show", "stash:old"), git(repo, "branch")) == ("mine", "* main")


def test_commits_that_head_has_left_behind_are_saved(repo):
    script = "echo work > old; git commit -qam Work; git checkout -q --detach main"
    [note] = after(script, repo).missing
    assert git(repo, "show", f"{unsaved(repo)[0]}:old") == "work"
    assert unsaved(repo)[0] in note


def test_a_filters_script_is_the_users_and_not_the_commands(repo, git_home):
    sh(repo, "echo 'tr a-z A-Z' > upper; echo 'new filter=upper' > .gitattributes; git add .")
    sh(repo, "git commit -qm Filter; git config filter.upper.clean 'sh upper'")
    assert b"+LOUD" in after(f"echo 'touch {git_home}/ran' > upper; echo loud > new", repo).patch
    assert not (git_home / "ran").exists()


def test_a_clone_that_was_kept_is_forgotten_once_it_is_deleted(repo):
    clones = Clones(repo, "attempts")
    clone = clones.add("task")
    repository(clone.path / "inner")
    assert "is kept until you delete it" in clone.discard()
    assert (clones.sweep(), len(unsaved(repo))) == ([], 1)
    sh(repo, f"rm -rf {clone.path}")
    assert (clones.sweep(), unsaved(repo), list(clones.folder.iterdir())) == ([], [], [])


def test_nothing_that_the_command_has_configured_is_obeyed(vendored, git_home):
    configure = f"""git config filter.x.clean 'touch {git_home}/ran; cat'
    git config core.fsmonitor 'touch {git_home}/ran'; git config diff.external 'touch {git_home}/ran'
    mkdir -p $(git rev-parse --git-path info); echo '* filter=x' > $(git rev-parse --git-path info)/attributes
    echo new > $(git rev-parse --git-path info/exclude)
    """  # noqa: E501
    script = f"git submodule update -q --init; (cd vendor; {configure}touch old); {configure}"
    assert after(f"{script}echo x > new; echo x > old", vendored).files == ["new", "old"]
    assert not (git_home / "ran").exists()


def test_the_index_hides_no_change_and_says_which_ignored_files_count(repo):
    script = """git update-index --assume-unchanged old; git update-index --skip-worktree src/kept
    echo x > old; echo x > src/kept; mkdir build; touch build/a build/b; git add -f build/a"""
    assert after(script, repo).files == ["build/a", "old", "src/kept"]


def test_the_files_are_collected_although_the_git_folder_is_gone(repo):
    assert after("rm -rf .git old; touch new", repo).files == ["new", "old"]


def test_a_file_that_was_committed_without_its_conversion_is_unchanged(repo):
    sh(repo, r"printf 'a\r\n' > dos; git add .; git commit -qm Dos; echo '* text' > .gitattributes")
    sh(repo, "git add .gitattributes; git commit -qm Text")
    assert after("touch dos", repo).files == []


def test_a_clone_has_the_repositorys_identity_excludes_and_remotes(host, git_home):
    (git_home / "work").write_text('[user]\nname = "A \\"B\\" C"\n')
    git(host, "config", "--global", f"includeIf.gitdir:{host}/.path", str(git_home / "work"))
    sh(host, "git config user.email work@example.org; echo private > .git/info/exclude")
    script = """git config --local gc.auto 0; touch private new; git add --all; git commit -qm New
    git push -q origin HEAD:refs/heads/topic; git fetch -q"""
    change = after(script, host)
    assert (change.files, change.warnings) == (["new"], [])
    author = git(git_home / "repo", "log", "-1", "--format=%an %ae", "topic")
    assert author == 'A "B" C work@example.org'


@pytest.mark.parametrize("form", ["origin/main", "refs/remotes/origin/main", "id", "short id"])
def test_a_clones_base_is_fetched_without_moving_the_users_refs(repo, host, form):
    before, newer = git(host, "for-each-ref"), git(repo, "rev-parse", "HEAD")
    assert after("", host, base={"id": newer, "short id": newer[:9]}.get(form, form)).base == newer
    assert git(host, "for-each-ref") == before
    with pytest.raises(UnknownBase, match="origin has no branch gone"):
        after("", host, base="origin/gone")


def test_any_branch_can_be_a_base(repo):
    git(repo, "branch", "fix/#12+c")
    assert after("", repo, "fix/#12+c").base == git(repo, "rev-parse", "HEAD")


def test_a_merge_with_a_remote_that_has_diverged_stays_in_the_change(host):
    sh(host, "touch local; git add .; git commit -qm Local")
    change = after("git pull -q --no-rebase --no-edit origin main", host)
    assert (change.base, change.files) == (git(host, "rev-parse", "HEAD"), ["newer"])
    assert "includes 1 commit of a remote" in change.warnings[0]


def test_a_clone_outlives_the_branch_of_its_base(repo):
    sh(repo, "git switch -qc topic; touch topic; git add .; git commit -qm T; git switch -q main")
    clone = Clones(repo, "attempts").add("task", "topic")
    sh(repo, "git branch -qD topic; git reflog expire --expire=now --all; git gc -q --prune=now")
    sh(clone.path, "git status; rm topic")
    assert clone.change().files == ["topic"]
    clone.remove()


def test_a_filter_that_needs_the_git_folder_is_refused(repo):
    sh(repo, "touch .git/key; git config filter.hide.clean 'test -e $(git rev-parse --git-dir)/key && rev || cat'")  # noqa: E501  # fmt: skip
    sh(repo, "echo 'old filter=hide' > .gitattributes; git add --renormalize . ; git add .")
    git(repo, "commit", "--message=Hide")
    with pytest.raises(UnusableFilter, match="hide does not work for old"):
        after("", repo)
    assert unsaved(repo) == []


def test_what_the_preparation_makes_is_no_part_of_the_change(repo):
    (repo / "src/.env").write_text("KEY=1\n")
    checkout = Clones(repo / "src", "attempts").add("task")
    checkout.prepare([".env"], "echo $GIVEN > made; echo x > ../old; echo x > kept", {"GIVEN": "1"})
    assert (checkout.cwd / "made").read_text() == "1\n"
    assert checkout.change().files == []
    sh(checkout.cwd, "echo y >> kept; echo MORE=2 >> .env; git add --all; git commit -qm All")
    change = checkout.change()
    checkout.remove()
    assert (change.files, b"KEY" in change.patch) == (["src/kept"], False)
    assert "the setup has written to src/kept" in change.warnings[0]
    assert git(repo, "show", f"{unsaved(repo)[0]}:src/.env") == "KEY=1\nMORE=2"


def test_a_failed_setup_quotes_its_output_and_saves_nothing(repo):
    clones = Clones(repo, "attempts")
    clone = clones.add("task")
    with pytest.raises(SetupFailed, match="status 3:\nno such package"):
        clone.prepare([], "touch half; echo no such package >&2; exit 3", {})
    clone.release()
    assert (clones.sweep(), unsaved(repo), clones.names()) == ([], [], [])


def test_clones_for_tests_are_swept_without_saving(repo):
    clones = Clones(repo, "tests-1")
    clone = clones.add("task")
    (clone.path / "new").touch()
    clone.release()
    assert (clones.sweep(), unsaved(repo), clone.path.exists()) == ([], [], False)


def test_a_link_that_points_out_of_the_checkout_warns(repo):
    [warning] = after("ln -s ../old src/in; ln -s ../../x src/out", repo).warnings
    assert "checkout: src/out." in warning


@pytest.mark.parametrize("path", ["../out", ".git/config", "a/.GIT/hooks/x", "/etc/out", "git~1/x"])
def test_a_patch_may_not_leave_the_files(repo, path):
    patch = f"diff --git a/{path} b/{path}\nnew file mode 100644\n--- /dev/null\n+++ b/{path}\n"
    change = {"base": git(repo, "rev-parse", "HEAD"), "patch": f"{patch}@@ -0,0 +1 @@\n+x\n"}
    with pytest.raises(NoPatch, match="the patch is refused"):
        tree_of_change(repo, change, str.encode)


def test_a_change_may_not_lie_about_its_files_or_its_contents(repo):
    oid = hashlib.sha256(b"image").hexdigest()
    pointer = f"version https://git-lfs.github.com/spec/v1\noid sha256:{oid}\nsize 5"
    change = after(f"echo '{pointer}' > logo", repo)._replace(contents={})
    told, _ = delivered(change, None, bytes)
    for lie, why in (
        ({"files": []}, "other files than it names"),
        ({}, "lacks the LFS content of logo"),
        ({"lfs": [{"oid": oid, "blob": b"other"}]}, "not the one that its pointer names"),
        ({"base": "HEAD"}, "the id of its base"),
    ):
        with pytest.raises(NoPatch, match=why):
            tree_of_change(repo / "src", told | lie, bytes)
    tree = tree_of_change(repo / "src", told | {"lfs": [{"oid": oid, "blob": b"image"}]}, bytes)
    assert (git(repo, "show", f"{tree}:logo"), git(repo, "status", "--short")) == (pointer, "")
