"""A run that is killed or interrupted, and a backlog that is edited between runs."""

import shutil
import signal
import time

import pytest

from tests.support.crews.project import NO_BUGS, WRITES, until

slow = pytest.mark.slow
KILL = 'mkdir "$NOTES/killed" 2> /dev/null && kill -9 "$(cat "$NOTES/pid")" && sleep 60'
WAITS = 'touch "$NOTES/begun"; until [ -e "$NOTES/go" ]; do sleep 0.05; done'


@pytest.mark.parametrize(
    "moment",
    [
        "committed",
        *(pytest.param(it, marks=slow) for it in ("prepared", "work", "test", "review", "publish")),
    ],
)
def test_a_killed_run_lands_each_item_once(shop, moment):
    def at(stage):
        return f'[ "$MESH_ITEM" != a ] || {{ {KILL}; }}; ' if stage == moment else ""

    agents = {
        "ann": f"echo half >> $MESH_ITEM.work; {at('work')}{WRITES}",
        "bob": {"command": f"{at('review')}echo APPROVE", "slots": 0},
    }
    publish = f'{at("publish")}echo $MESH_ITEM >> "$NOTES/published"'
    shop.configure(agents, test=at("test") + NO_BUGS, reviewers="bob", publish=publish)
    shop.backlog("A", "B\nafter: a")
    shop.git("branch", "crew/backlog")
    shop.hook("reference-transaction", f"[ $1 = {moment} ] && grep -q heads/crew/ && {KILL}; true")

    assert shop.run().process.wait() == -signal.SIGKILL
    assert shop.landed() == ["a"] * (moment in ("committed", "publish"))
    shop.run().ends()

    assert shop.landed() == ["a", "b"]
    assert shop.failing_commits() == []
    assert shop.attempts.count(("ann", "a")) == 1 + (moment == "work")
    assert shop.attempts.count(("bob", "a")) == 1 + (moment == "review")
    assert shop.git("show", "crew/backlog:a.work").split() == ["half"] * (1 + (moment == "work"))
    assert (shop.notes / "published").read_text().split() == ["a", "b"]


@slow
def test_the_first_interrupt_lets_an_attempt_finish_and_starts_no_other(shop):
    shop.configure({"ann": f"{WAITS}; {WRITES}"})
    shop.backlog("A", "B", "C")
    run = shop.run()
    until((shop.notes / "begun").exists, "an attempt")
    run.process.send_signal(signal.SIGINT)
    until(lambda: "letting the running attempts finish" in run.stderr, "the answer")
    assert "is going" in shop.run().ends(2).stderr
    (shop.notes / "go").touch()

    run.ends(130)

    assert len(shop.attempts) == 1
    shop.run().ends()
    assert (len(shop.attempts), len(shop.landed())) == (3, 3)


@slow
def test_the_second_interrupt_saves_the_work_for_the_next_run(shop):
    shop.configure({"ann": f"echo more >> a.txt; {WAITS}"})
    shop.backlog("A")
    run = shop.run()
    until((shop.notes / "begun").exists, "an attempt")
    run.process.send_signal(signal.SIGINT)
    until(lambda: "letting the running attempts finish" in run.stderr, "the answer")
    run.process.send_signal(signal.SIGINT)

    run.ends(130)

    (shop.notes / "go").touch()
    assert shop.run().ends().items["a"]["round"] == 1
    assert shop.git("show", "crew/backlog:a.txt").split() == ["more", "more"]


@slow
def test_edits_of_the_backlog_cost_no_work_by_accident(shop):
    script = """cat > "$NOTES/$MESH_ITEM"; echo $$ >> $MESH_ITEM.txt
    [ $MESH_ITEM != held ] || touch crew.toml"""
    shop.configure({"ann": script})
    shop.backlog("Old\nSome text.", "Empty", "Edited\nFirst.", "Held\nIts text.")
    shop.run().ends(1)
    shop.backlog("New\nSome  text.", "Also empty", "Edited\nSecond.", "Moved\nIts text.")

    items = shop.run().ends(1).items

    assert items["new"]["note"].startswith("its text has landed as old")
    assert items["edited"]["note"].startswith("its text has changed since it landed")
    assert "protected" in items["moved"]["note"]
    assert items["held"]["stage"] == "cancelled"
    assert [item for _, item in shop.attempts[4:]] == ["also-empty"]

    shop.revise("edited", "Do the second too.")
    shop.backlog("Edited\nSecond.")
    shop.run().ends()

    assert shop.landed().count("edited") == 2
    assert "Second." in (shop.notes / "edited").read_text()


@slow
def test_a_commit_that_a_person_has_removed_does_not_come_back_by_itself(shop):
    shop.configure({"ann": WRITES})
    shop.backlog("A")
    shop.run().ends()
    shop.git("branch", "-f", "crew/backlog", "main")

    assert "no longer has" in shop.run().ends(1).items["a"]["note"]

    shop.revise("a", "--accept")
    shop.run().ends()
    assert (shop.landed(), len(shop.attempts)) == (["a"], 1)


@slow
def test_a_run_outlasts_a_restart_of_its_mesh(shop):
    shop.configure({"ann": f"{WAITS}; {WRITES}"})
    shop.backlog("A", "B", "C")
    with shop.peers(1) as folder:
        run = shop.run("--dir", folder)
        until((shop.notes / "begun").exists, "an attempt")
        shop.mesh("kill", "peer-1", "--dir", folder)
        until(lambda: "the crew waits" in run.stderr, "the warning")
        (shop.notes / "go").touch()
        shop.mesh("up", "--detach", "--dir", folder)

        run.ends()

    assert sorted(shop.landed()) == ["a", "b", "c"]


@slow
def test_git_alone_is_enough_to_know_what_has_landed(shop):
    shop.configure({"ann": WRITES})
    shop.backlog("A", "B")
    shop.run().ends()
    shop.git("merge", "-q", "--squash", "crew/backlog")
    shop.git("commit", "-q", "--no-edit")
    shop.git("branch", "-D", "crew/backlog")
    shutil.rmtree(shop.home / "state")
    shop.backlog("A", "B", "C\nafter: a")

    shop.run().ends()

    assert [item for _, item in shop.attempts[2:]] == ["c"]


@slow
def test_the_blobs_of_landed_items_go_with_the_retention(shop):
    shop.configure({"ann": f"{WRITES}; [ $MESH_ITEM = a ] || touch crew.toml"})
    shop.backlog("A", "B")
    with shop.peers(1, "--retention", "1s") as folder:
        shop.run("--dir", folder).ends(1)
        before = shop.mesh("blob", "ls", "--json", "--dir", folder).count('"blob"')
        time.sleep(1)
        shop.run().ends(1)

        assert (before, shop.mesh("blob", "ls", "--json", "--dir", folder).count('"blob"')) == (
            3,
            1,
        )
        assert shop.show("a")["diff"] == ""
        assert "crew.toml" in shop.show("b")["diff"]


@slow
def test_a_run_that_stays_removes_old_blobs_too(shop):
    shop.configure({"ann": WRITES})
    shop.backlog("A")
    with shop.peers(1, "--retention", "1s") as folder:
        run = shop.run("--dir", folder, "--watch")
        run.until("a", "landed")

        until(lambda: '"blob"' not in shop.mesh("blob", "ls", "--json", "--dir", folder), "no blob")

        assert (run.process.poll(), shop.landed()) == (None, ["a"])
