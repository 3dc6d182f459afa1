"""What the checks, the hooks and the removal of secrets do, in real repositories."""

import pytest

from mesh.crew.errors import CrewError
from mesh.crew.landing.checks import Checks, Line, PutBack
from mesh.crew.landing.inspection import inspect, with_placeholders
from mesh.crew.repository import Repository
from mesh.crew.settings import Settings
from mesh.crew.slots import slot
from mesh.crew.working.hooks import Hooks, try_hooks
from mesh.external_programs import changes, withholding
from mesh.external_programs.changes import MARK
from mesh.external_programs.git import unchecked
from mesh.external_programs.sandbox.access import Access
from mesh.external_programs.withholding import Secrets, drop_oversized
from tests.support.processes.sandboxes import needs_sandbox

KEY = "-----BEGIN EC " + f"PRIVATE KEY-----\n{'made+up' * 9}\n"


def found(shop, files, **settings):
    base = shop.git("rev-parse", "HEAD")
    return inspect(Repository(shop.top), Settings(**settings), base, shop.commit("Change", files))


def clone_of(shop, **settings):
    return Checks(Repository(shop.top), Settings(**settings)).clone("HEAD", {}, unchecked)


def test_a_person_has_to_see_a_new_key_a_large_file_and_a_file_outside_the_folder(shop):
    files = {"api/id": KEY, "api/dump": "x" * 1_000_001, "api/pem.py": KEY[:30], "lib/a": ""}

    assert found(shop, files, folder="api").concerns == [
        "it changes files outside api: lib/a",
        "it adds a private key: api/id",
        "it adds files of over 1 MB: api/dump",
    ]
    shop.git("mv", "api/id", "api/dump", "lib")
    assert found(shop, {"README": ""}).concerns == []


def test_a_person_has_to_see_a_new_file_that_git_ignores(shop):
    base = shop.commit("Ignore", {".gitignore": "lib/\n*.sql\n"})
    shop.write({".git/info/exclude": "mine\n", "db/.gitignore": "!*.sql\n"})
    shop.write(dict.fromkeys(["web/lib/a.js", "db/a.sql", "mine", ":odd"], ""))
    shop.git("add", "--force", "--all")

    checked = inspect(Repository(shop.top), Settings(), base, shop.git("write-tree"))

    assert checked.concerns == ["it adds files that git ignores: mine, web/lib/a.js"]


def test_the_branchs_own_tests_are_due_unless_a_change_only_adds_tests(shop):
    assert found(shop, {"tests/test_a.py": "1", "a.py": ""}).old_tests == ""
    assert found(shop, {"tests/test_a.py": "2"}).old_tests == "due"
    assert found(shop, {"tests/conftest.py": ""}).old_tests == "due"
    assert found(shop, {"Makefile": ""}, test_files=[]).old_tests == ""


@pytest.mark.parametrize(
    ("line", "old_tests"),
    [
        ("sh -e ci/check.sh", "due"),
        ("cd ci && CI=1 ./check.sh", "due"),
        ("python -m mypy ci/check.sh && pytest ci/", ""),
    ],
)
def test_a_script_that_runs_the_tests_is_one_of_their_files(shop, line, old_tests):
    assert found(shop, {"ci/check.sh": "exit 0"}, test=line).old_tests == old_tests


def test_files_are_put_back_after_the_setup_and_rewritten_ones_are_named(shop):
    base = shop.commit("Test", {"check": "old", "lock": "1"})
    commit = shop.commit("Change", {"check": "new", "extra": ""})
    checks = Checks(Repository(shop.top), Settings(setup="cp check seen"))
    line = Line("cat seen check; test ! -e extra && echo 2 > lock", ["a"])

    ran = checks.run(commit, [line], "crew", unchecked, PutBack(base, ["check", "extra"]))

    assert (ran.failure, ran.output.split()[-1]) == ("", "newold")
    assert "lock" in ran.rewritten


def test_a_clone_gets_the_lowest_number_that_no_other_has(shop):
    checks = Checks(Repository(shop.top), Settings(setup="echo $MESH_SLOT > made"))

    def numbers():
        ran = checks.run("HEAD", [Line("cat made; echo $MESH_SLOT", ["a"])], "crew", unchecked)
        return ran.output.split()[-2:]

    with slot() as other:
        assert (other, numbers()) == ({"MESH_SLOT": "1"}, ["2", "2"])
    assert numbers() == ["1", "1"]


@needs_sandbox
def test_tests_that_run_at_once_each_get_their_own_number_and_the_caches_of_the_start(shop):
    setup = "mkdir -p ~/.cache; echo $MESH_SLOT >> ~/.cache/log"
    checks = Checks(Repository(shop.top), Settings(setup=setup, sandbox=Access()))
    tip, lines = shop.git("rev-parse", "HEAD"), [Line("cat ~/.cache/log; echo $MESH_SLOT", [""])]
    assert not checks.run_at_start(tip, lines, "crew", unchecked)[0].failure

    # The queue tests the same commit again, as the parent of a change.
    with slot() as other, checks.clone(tip, other, unchecked):
        ran = checks.run(tip, lines, "crew", unchecked)

    assert ran.output.splitlines()[1:] == ["1", "2", "2"]


def test_a_timeout_of_a_line_or_of_the_setup_is_told_from_a_failure(shop):
    hangs = "sleep 60"
    for setup, test in ((hangs, "true"), ("", hangs)):
        checks = Checks(Repository(shop.top), Settings(setup=setup, timeout=0.3))
        assert checks.run("HEAD", [Line(test, [""])], "crew", unchecked).is_timeout


def test_an_item_test_that_reads_all_ids_runs_once(shop):
    def lines(text):
        return Checks(Repository(shop.top), Settings(item_test=text)).item_lines(["a", "b"])

    assert [line.items for line in lines("check $MESH_ITEM")] == [["a"], ["b"]]
    assert [line.items for line in lines("check $MESH_ITEMS")] == [["a", "b"]]


def test_a_copied_secret_is_masked_unless_the_branch_has_it(shop):
    shop.commit("Example", {".gitignore": ".env", "example": "only-an-example-token"})
    text = "export KEY='made-up-0123456789abcdef' # Ours\nURL=http://localhost:3000\nMODE=test\n"
    text += "TOKEN=only-an-example-token\n"
    shop.write({".env": text})
    with clone_of(shop, copy=[".env"]) as clone:
        clone.notes["copied"] = [".env"]
        for name in ("backup", "README"):
            (clone.path / name).write_text(text)

        Secrets(shop.top, clone).mask_files(unchecked)

        masked = text.replace("made-up-0123456789abcdef", MARK)
        texts = [(clone.path / it).read_text() for it in ("backup", "README", ".env")]
        assert texts == [masked, masked, text]


def test_the_password_of_a_copied_url_is_masked(shop):
    shop.commit("Example", {".gitignore": ".env"})
    shop.write({".env": "DATABASE=postgres://app:made%2Bup-0123456@db/app\n"})
    with clone_of(shop, copy=[".env"]) as clone:
        clone.notes["copied"] = [".env"]
        masked = Secrets(shop.top, clone).masked(b"connect('app', 'made+up-0123456')")
        assert masked.decode() == f"connect('app', '{MARK}')"


def test_only_a_placeholder_that_the_base_lacks_counts(shop):
    shop.git("config", "filter.hide.clean", "tr a-z n-za-m")
    shop.git("config", "filter.hide.smudge", "tr a-z n-za-m")
    old = {"gone": f"a {MARK}\n", "stays": f"b {MARK}\n", "moves": f"c {MARK}\n"}
    base = shop.commit("Old", old | {".gitattributes": "hidden filter=hide\n"})
    shop.git("mv", "moves", "moved")
    harmless = shop.commit("Harmless", {"gone": "a\n", "stays": f"b {MARK}\nmore\n"})
    leaking = shop.commit("New", {"text": MARK, "binary": f"\0{MARK}", "hidden": MARK})

    assert with_placeholders(Repository(shop.top), base, harmless) == []
    assert with_placeholders(Repository(shop.top), base, leaking) == ["binary", "text", "hidden"]


def test_only_the_file_that_is_too_large_is_dropped(shop, monkeypatch):
    for module in (changes, withholding):
        monkeypatch.setattr(module, "BLOB_LIMIT", 4000)
    with clone_of(shop) as clone:
        (clone.path / "dump").write_text("x" * 5000)
        (clone.path / "work").write_text("x" * 2000)

        assert drop_oversized(clone, unchecked) == ["dump"]
        assert clone.change().files == ["work"]


def test_hooks_see_the_whole_change_staged_and_run_again_after_changing_it(shop):
    parent = shop.git("rev-parse", "HEAD")
    shop.commit("Earlier work", {"first": ""})
    staged = 'git diff --cached --name-only >> "$NOTES/staged"'
    shop.hook("pre-commit", f"{staged}; grep -q tidy second || ! echo tidy > second")
    shop.hook("commit-msg", 'grep -q ^fix "$1" && echo "Change-Id: 1" >> "$1"')
    hooks = Hooks(Repository(shop.top), 60)
    with clone_of(shop) as clone:
        (clone.path / "second").write_text("messy")

        assert hooks.run(clone, parent, "fix\n", {}, unchecked) == (
            "",
            False,
            "fix\nChange-Id: 1\n",
        )
        assert (shop.notes / "staged").read_text().split() == ["first", "second"] * 2
        assert b"+tidy" in clone.change().patch
        refusal = hooks.run(clone, parent, "Other\n", {}, unchecked).refusal
        assert refusal == "the commit-msg hook exited with status 1"


def test_a_hook_that_cannot_start_is_found_before_any_work(shop):
    repository, settings = Repository(shop.top), Settings(workers=["ann"])
    shop.hook("pre-commit", "exit 1")
    assert "may refuse every item" in try_hooks(repository, settings, "HEAD")
    shop.hook("pre-commit", "no-such-linter")
    with pytest.raises(CrewError, match="hooks = false"):
        try_hooks(repository, settings, "HEAD")
    assert try_hooks(repository, Settings(workers=["ann"], hooks=False), "HEAD") == ""
