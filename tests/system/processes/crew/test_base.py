"""A crew whose base moves, and feedback on what has landed."""

import pytest

from tests.support.crews.project import WRITES, until

slow = pytest.mark.slow
KEEPS_PROMPT = 'cat > "$NOTES/$MESH_ITEM.prompt"'


def files(shop, branch="crew/backlog"):
    return shop.git("ls-tree", "--name-only", branch).split()


def test_a_base_that_moves_during_the_run_is_merged_and_an_agent_mends_what_that_breaks(shop):
    script = f"""{KEEPS_PROMPT}; touch "$NOTES/begun"
    until [ -e "$NOTES/go" ]; do sleep 0.05; done; cp library used"""
    shop.commit("Library", {"library": "total\n"})
    shop.configure({"ann": script}, test="[ ! -e used ] || cmp used library")
    shop.backlog("A")
    run = shop.start("run", "backlog.md")
    until((shop.notes / "begun").exists, "the attempt")
    moved = shop.commit("Rename", {"library": "grand total\n", ".github/ci": "protected"})
    (shop.notes / "go").touch()

    said = run.ends().stdout

    assert shop.attempts == [("ann", "a"), ("ann", "_base")]
    assert "used library differ" in (shop.notes / "_base.prompt").read_text()
    assert "1 of 1 items have landed" in said
    assert "git merge --ff-only crew/backlog" in said
    assert (shop.git("rev-parse", "crew/backlog^2"), shop.landed()) == (moved, ["a"])
    assert shop.git("show", "crew/backlog:used") == "grand total"


@slow
def test_a_conflict_goes_to_an_agent_whose_own_edits_are_checked_and_reviewed(shop):
    script = f"""{KEEPS_PROMPT}
    if [ $MESH_ITEM = a ]; then echo crew > README
    elif [ ! -e careless ]; then touch careless
    else echo both > README; touch Jenkinsfile; fi"""
    reviewer = {"command": 'cat > "$NOTES/review"; echo APPROVE', "slots": 0}
    shop.configure({"ann": script, "bob": reviewer}, reviewers=["bob"])
    shop.backlog("A")
    shop.run().ends()
    moved = shop.commit("Edit", {"README": "team\n", ".github/ci": "the team's own"})

    row = shop.run().ends(1).items["_base"]

    assert (row["note"], row["round"]) == ("it changes protected files: Jenkinsfile", 2)
    shop.configure({"ann": script, "bob": reviewer}, reviewers=["bob"], protected=[".github"])
    shop.run().ends()
    review = (shop.notes / "review").read_text()
    assert ("+both" in review, ".github" in review) == (True, False)
    assert shop.git("rev-parse", "crew/backlog^2") == moved
    assert shop.git("show", "crew/backlog:README") == "both"


@slow
def test_an_agent_decides_a_binary_conflict_with_the_base_and_its_reviewer_is_told(shop):
    script = f"""{KEEPS_PROMPT}
    if [ $MESH_ITEM = a ]; then printf '\\0crew' | tee logo > icon
    elif [ ! -e careless ]; then touch careless
    else cp .mesh-conflicts/logo logo; rm -r .mesh-conflicts careless; fi"""
    reviewer = {"command": 'cat > "$NOTES/review"; echo APPROVE', "slots": 0}
    shop.configure({"ann": script, "bob": reviewer}, reviewers=["bob"])
    shop.backlog("A")
    shop.run().ends()
    shop.commit("Draw", {"logo": "\0team", "icon": "\0team"})

    assert shop.run().ends().items["_base"]["round"] == 2

    assert files(shop) == ["README", "icon", "logo"]
    assert [shop.git("show", f"crew/backlog:{it}") for it in ("icon", "logo")] == [
        "\0crew",
        "\0team",
    ]
    assert "was not deleted.\n\n    icon\n" in (shop.notes / "review").read_text()


@slow
def test_what_was_squashed_and_reverted_stays_away_and_new_items_begin_on_the_merge(shop):
    shop.configure(
        {"ann": f'{WRITES}; ls > "$NOTES/$MESH_ITEM"'}, item_test="[ -e $MESH_ITEM.txt ]"
    )
    shop.backlog("A")
    shop.run().ends()
    shop.git("merge", "-q", "--squash", "crew/backlog")
    shop.git("commit", "-q", "--no-edit")
    shop.git("revert", "--no-edit", "HEAD")
    shop.commit("Go on", {"newer": "x"})
    shop.backlog("A", "B")

    items = shop.run().ends(1).items

    assert "reverted" in items["a"]["note"]
    assert (shop.notes / "b").read_text().split() == files(shop) == ["README", "b.txt", "newer"]
    assert shop.attempts == [("ann", "a"), ("ann", "b")]


@slow
def test_a_failing_or_a_rewritten_base_is_not_merged_and_costs_nothing(shop):
    shop.configure({"ann": WRITES})
    shop.backlog("A")
    shop.run().ends()
    shop.commit("Break it", {"theirs.txt": "BUG"})
    shop.backlog("A", "B")

    said = shop.start("run", "backlog.md").ends(1).stdout

    assert ("the base fails its own tests" in said, "git merge" in said) == (True, False)
    assert files(shop) == ["README", "a.txt", "b.txt"]
    shop.commit("Fix it", {"theirs.txt": "fine"})
    shop.run().ends()
    shop.git("commit", "-q", "--amend", "-m", "Mend it")
    assert "main was rewritten" in shop.run().ends(1).items["_base"]["note"]
    shop.revise("_base", "--accept")
    shop.run().ends()
    assert shop.git("rev-parse", "crew/backlog^2") == shop.git("rev-parse", "main")
    assert (len(shop.attempts), shop.failing_commits()) == (2, [shop.git("rev-parse", "main^")])


@slow
def test_a_failing_branch_is_refused_only_until_its_base_has_the_fix(shop):
    shop.configure({"ann": f'{WRITES}; ls > "$NOTES/$MESH_ITEM"'}, test="true")
    shop.backlog("A")
    shop.run().ends()
    shop.backlog("A", "B")
    shop.commit("Go on", {"newer": "x"})
    assert "fail before any change" in shop.run("--test", "test -e fix").ends(2).stderr
    shop.commit("Fix it", {"fix": "x"})

    assert "its base has the fix" in shop.run("--test", "test -e fix").ends().stderr

    assert (shop.attempts, shop.landed()) == ([("ann", "a"), ("ann", "b")], ["a", "b"])
    assert "fix" in (shop.notes / "b").read_text().split()


@slow
def test_a_branch_that_has_nothing_of_its_own_follows_the_base(shop):
    shop.git("branch", "crew/backlog")
    shop.commit("Go on", {"newer": "x"})
    shop.configure({"ann": f'{WRITES}; ls > "$NOTES/$MESH_ITEM"'})
    shop.backlog("A")

    shop.run().ends()

    assert (shop.notes / "a").read_text().split() == files(shop) == ["README", "a.txt", "newer"]


@slow
def test_a_branch_with_commits_of_its_own_has_no_base_until_it_is_given_one(shop):
    shop.git("branch", "crew/backlog")
    shop.commit_to("crew/backlog", "By hand", {"README": "A shop."})
    shop.commit("Go on", {"newer": "x"})
    shop.configure({"ann": WRITES})
    shop.backlog("A")

    run = shop.start("run", "backlog.md").ends()

    assert 'lacks 1 commit of your HEAD. If the agents need it, set base = "main"' in run.stderr
    assert ("git merge" in run.stdout, files(shop)) == (False, ["README", "a.txt"])
    shop.configure({"ann": WRITES}, base="main")
    shop.run().ends()
    assert files(shop) == ["README", "a.txt", "newer"]


@slow
def test_feedback_on_a_landed_item_is_one_more_commit_each_time(shop):
    script = f'{KEEPS_PROMPT}; echo more >> "$MESH_ITEM.txt"'
    shop.configure(
        {"ann": script}, separate=True, publish='echo "$MESH_ITEM" >> "$NOTES/published"'
    )
    shop.backlog("A")
    shop.run().ends()
    shop.commit("Go on", {"newer": "x"})
    shop.backlog("A", "B")

    for _ in range(2):
        shop.revise("a", "Once more.")
        shop.run().ends()
    shop.run().ends()

    assert shop.git("show", "crew/backlog-a:a.txt").split() == ["more"] * 3
    assert (shop.notes / "a.prompt").read_text().count("Once more.") == 1
    assert sorted((shop.notes / "published").read_text().split()) == ["a", "a", "a", "b"]
    assert files(shop, "crew/backlog-a") == ["README", "a.txt"]
    assert shop.git("rev-parse", "crew/backlog-b^") == shop.git("rev-parse", "main")
