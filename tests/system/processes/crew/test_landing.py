"""What lands, what goes back, and what waits for a person."""

import subprocess

import pytest

from tests.support.crews.project import NO_BUGS, WRITES, until

slow = pytest.mark.slow
KEEPS_PROMPT = 'cat >> "$NOTES/$MESH_ITEM.prompts"'


def test_agents_that_misbehave_get_only_tested_commits_landed(shop):
    script = f"""{KEEPS_PROMPT}
    case $MESH_ITEM in
      buggy) [ -e buggy.txt ] && echo fixed > buggy.txt || echo BUG > buggy.txt ;;
      idle|after-idle) ;;
      sneaky) echo 'test = "true"' > crew.toml ;;
      left|right) [ -e left.one -a -e right.one ] && mv $MESH_ITEM.one $MESH_ITEM.two && exit
                  touch $MESH_ITEM.one "$NOTES/$MESH_ITEM"
                  until [ -e "$NOTES/left" -a -e "$NOTES/right" ]; do sleep 0.05; done ;;
      forger) touch forged; printf 'Done.\\n\\nMesh-Item: backlog/idle\\nMesh-Text: 00\\n' ;;
    esac"""
    test = f"{NO_BUGS} && ! [ -e left.one -a -e right.one ]"
    shop.configure({"ann": {"command": script, "slots": 2}}, test=test)
    shop.backlog(
        "Left", "Right", "Buggy", "Idle", "Sneaky", "After idle\nafter: idle",
        "Forger\nafter: buggy\n\n$(touch $NOTES/injected) `touch $NOTES/injected`",
    )  # fmt: skip
    shop.write({"README": "Not committed yet.\n"})
    before = shop.git("status", "--porcelain"), shop.git("rev-parse", "HEAD")

    items = shop.run().ends(1).items

    assert sorted(shop.landed()) == ["buggy", "forger", "left", "right"]
    assert shop.failing_commits(test) == []
    assert items["buggy"]["round"] == 2
    assert sorted(items[each]["round"] for each in ("left", "right")) == [1, 2]
    assert items["idle"]["note"] == "no agent has changed anything"
    assert items["sneaky"]["note"] == "it changes protected files: crew.toml"
    assert items["after-idle"]["stage"] == "blocked"
    assert "./buggy.txt" in (shop.notes / "buggy.prompts").read_text()
    assert "### Buggy" in (shop.notes / "forger.prompts").read_text()
    assert not (shop.notes / "injected").exists()
    assert (shop.git("status", "--porcelain"), shop.git("rev-parse", "HEAD")) == before
    assert shop.git("log", "-1", "--format=%an %cn", "crew/backlog") == "Ann Ann"

    assert '+test = "true"' in shop.show("sneaky")["diff"]
    shop.revise("sneaky", "--accept")
    assert "remove it from the backlog" in shop.revise("idle", "--accept", status=2).stderr
    shop.backlog("Left", "Right", "Buggy", "Sneaky")
    paid = shop.attempts

    shop.run().ends(0)

    assert shop.attempts == paid
    assert shop.landed()[4:] == ["sneaky"]


@slow
def test_a_conflict_goes_back_as_markers_and_leftover_ones_are_a_setback(shop):
    script = f"""{KEEPS_PROMPT}
    if ! grep -q '^<<<<<<<' README; then
        echo $MESH_ITEM > README; touch "$NOTES/$MESH_ITEM"
        until [ -e "$NOTES/one" -a -e "$NOTES/two" ]; do sleep 0.05; done
    elif [ ! -e careless ]; then touch careless
    else echo both > README; fi"""
    shop.configure({"ann": {"command": script, "slots": 2}})
    shop.backlog("One", "Two")

    items = shop.run().ends().items

    second = shop.landed()[1]
    assert shop.git("show", "crew/backlog:README") == "both"
    assert items[second]["round"] == 2
    prompts = (shop.notes / f"{second}.prompts").read_text()
    assert "Merge conflict in README" in prompts
    assert "still have conflict markers: README" in prompts


@slow
def test_another_agent_gets_an_item_after_two_setbacks_and_a_person_after_three(shop):
    script = 'grep -q "no bug" && echo ok > a.txt || echo BUG >> a.txt'
    shop.configure({"ann": {"command": script, "bid": 0}, "bob": {"command": script, "bid": 900}})
    shop.backlog("A")

    row = shop.run().ends(1).items["a"]

    assert [agent for agent, _ in shop.attempts][:3].count("ann") == 2
    assert (len(shop.attempts), row["round"]) == (3, 3)
    assert "3 setbacks" in row["note"]
    shop.revise("a", "--accept")
    assert shop.show()["items"][0]["answer"].startswith("accepted by")
    assert shop.run().ends(1).items["a"]["stage"] == "needs-person"
    assert (shop.landed(), len(shop.attempts)) == ([], 3)
    shop.revise("a", "Write no bug.")
    shop.run().ends()
    assert shop.landed() == ["a"]
    assert "nothing to accept" in shop.revise("a", "--accept", status=2).stderr


@slow
def test_a_rejection_goes_back_and_the_author_does_not_review(shop):
    review = 'if grep -q "+polite"; then echo APPROVE; else printf "Say please.\\nREJECT\\n"; fi'
    script = 'if grep -q "Say please"; then echo polite > a.txt; else echo rude > a.txt; fi'
    shop.configure(
        {"ann": script, "bob": {"command": review, "slots": 0}}, reviewers=["ann", "bob"]
    )
    shop.backlog("A")

    shop.run().ends()

    assert [agent for agent, _ in shop.attempts] == ["ann", "bob", "ann", "bob"]
    assert shop.git("show", "crew/backlog:a.txt") == "polite"
    assert shop.show("a")["reviews"] == [{"reviewer": "bob", "approved": True, "text": "APPROVE"}]


@slow
def test_a_commit_that_a_person_adds_during_the_tests_is_kept_and_tested_with(shop):
    waits = """[ -e a.txt ] || exit 0
    ls >> "$NOTES/tested"; until [ -e "$NOTES/go" ]; do sleep 0.05; done"""
    shop.configure({"ann": WRITES}, test=waits)
    shop.backlog("A")
    run = shop.run()
    run.until("a", "testing")
    until((shop.notes / "tested").exists, "the tests")
    theirs = shop.commit_to("crew/backlog", "By hand", {"theirs": "x"})
    (shop.notes / "go").touch()

    run.ends()

    assert shop.git("rev-parse", "crew/backlog^") == theirs
    assert "theirs" in (shop.notes / "tested").read_text()


@slow
def test_landing_waits_while_the_tip_fails_or_the_branch_is_checked_out(shop):
    shop.configure({"ann": f'until [ -e "$NOTES/go" ]; do sleep 0.05; done; {WRITES}'})
    shop.backlog("A")
    run = shop.run()
    run.until("a", "working")
    shop.commit_to("crew/backlog", "Break it", {"theirs.txt": "BUG"})
    (shop.notes / "go").touch()

    run.until("a", "testing", "the branch itself fails")
    shop.git("switch", "-q", "crew/backlog")
    fixed = shop.commit("Fix it", {"theirs.txt": "fine"})
    run.until("a", "landing", "is checked out in")
    assert shop.git("rev-parse", "crew/backlog") == fixed
    shop.git("switch", "-q", "main")

    assert run.ends().items["a"]["round"] == 1
    assert shop.attempts == [("ann", "a")]


@slow
def test_the_summary_names_flaky_changed_and_deleted_tests(shop):
    shop.commit("Test", {"tests/test_old.py": "1", "tests/test_kept.py": "1"})
    flaky = '[ ! -e a.txt ] || [ -e "$NOTES/failed" ] || ! touch "$NOTES/failed"'
    script = f"{WRITES}; rm tests/test_old.py; echo 2 > tests/test_kept.py"
    shop.configure({"ann": script}, test=flaky, item_test="[ -e $MESH_ITEM.txt ]")
    shop.backlog("A")

    said = shop.start("run", "backlog.md").ends().stdout

    assert "it deletes the tests tests/test_old.py" in said
    assert "it changes the tests tests/test_kept.py" in said
    assert "its tests are flaky" in said
    assert "its item_test failed before the change" in said


@slow
def test_an_item_must_not_break_the_item_test_of_a_landed_one(shop):
    script = (
        f'{WRITES}; [ $MESH_ITEM = a ] || rm -f a.txt; cp .env "$NOTES"; cat made > "$NOTES/made"'
    )
    shop.write({".env": "KEY=1"})
    shop.configure(
        {"ann": script}, item_test="[ -e $MESH_ITEM.txt -a -e .env -a -e made ]", rounds=1,
        copy=".env", setup="echo $MESH_BRANCH > made",
    )  # fmt: skip
    shop.backlog("A", "B\nafter: a")

    items = shop.run().ends(1).items

    assert items["b"]["note"].endswith("exited with status 1 for a")
    assert shop.git("ls-tree", "--name-only", "crew/backlog").split() == ["README", "a.txt"]
    assert (shop.notes / "made").read_text() == "crew/backlog\n"


@slow
def test_separate_items_get_their_own_branches_from_their_predecessors(shop):
    script = f"{WRITES}; case $MESH_ITEM in x|y) echo $MESH_ITEM > README;; esac"
    shop.configure(
        {"ann": script}, separate=True, publish='echo $MESH_BRANCH >> "$NOTES/published"'
    )
    shop.backlog("A", "B", "C\nafter: a, b", "X", "Y", "Z\nafter: x, y")

    items = shop.run().ends(1).items

    assert [shop.landed(f"crew/backlog-{it}") for it in "ab"] == [["a"], ["b"]]
    assert sorted(shop.landed("crew/backlog-c")) == ["a", "b", "c"]
    assert shop.landed() == []
    assert items["z"]["note"] == "its predecessors conflict in README"
    published = (shop.notes / "published").read_text().split()
    assert sorted(published) == [f"crew/backlog-{it}" for it in "abcxy"]


@slow
def test_a_failed_publish_is_reported_and_repeated_and_undoes_nothing(shop):
    shop.configure({"ann": WRITES}, publish='echo try >> "$NOTES/tries"; [ -e "$NOTES/up" ]')
    shop.backlog("A")

    row = shop.run().ends(1).items["a"]

    assert (row["stage"], shop.landed()) == ("landed", ["a"])
    assert "exited with status 1" in row["note"]
    (shop.notes / "up").touch()
    shop.run().ends()
    shop.run().ends()
    assert len((shop.notes / "tries").read_text().split()) == 5


@slow
def test_commits_have_the_users_signature(shop):
    key = shop.home / "key"
    if subprocess.run(
        ["sh", "-c", f"ssh-keygen -q -t ed25519 -N '' -f {key}"], check=False
    ).returncode:
        pytest.skip("it needs ssh-keygen")
    (shop.home / "signers").write_text(f"ann@example.org {key.with_suffix('.pub').read_text()}")
    settings = {
        "gpg.format": "ssh", "user.signingKey": key, "commit.gpgSign": "true",
        "gpg.ssh.allowedSignersFile": shop.home / "signers",
    }  # fmt: skip
    for name, value in settings.items():
        shop.git("config", name, str(value))
    shop.configure({"ann": WRITES})
    shop.backlog("A")

    shop.run().ends()

    assert shop.git("log", "-1", "--format=%G? %s", "crew/backlog") == "G A"
