"""A backlog that changes during a run."""

import json
import os
import signal

import pytest

from tests.support.crews.project import WRITES, until

CODER = """cat > "$NOTES/prompt-$MESH_ITEM"
[ "$MESH_ITEM" != 1 ] || until [ -e "$NOTES/go" ]; do sleep 0.1; done
echo "$MESH_ITEM" >> "$MESH_ITEM.txt"; echo DONE"""


def test_a_closed_issue_does_not_land_and_keeps_its_work_until_it_returns(shop):
    def listed(*numbers, **more):
        issues = [{"number": it, "title": f"Issue {it}", "body": "Do.", **more} for it in numbers]
        return json.dumps(issues)

    (shop.notes / "tracker").write_text(listed(1))
    shop.configure({"ann": {"command": CODER, "slots": 2}}, refresh='cat "$NOTES/tracker" > b.json')
    [plan] = shop.start("run", "b.json", "--dry-run", "--json").ends().events
    assert ([it["item"] for it in plan["items"]], shop.git("branch")) == (["1"], "* main")

    run = shop.start("run", "b.json", "--json", "--watch")
    until(lambda: shop.attempts, "the first attempt")
    shop.write({"b.json": ""})
    until(lambda: "stays as it was" in run.stderr, "the warning")
    comment = {"author": {"login": "ann"}, "authorAssociation": "MEMBER", "body": "Use tea."}
    shop.write({"b.json": (text := listed(2, comments=[comment]))})
    (shop.notes / "tracker").write_text(text)
    run.until("2", "landed")
    (shop.notes / "go").touch()
    run.until("1", "cancelled")
    assert shop.git("ls-tree", "--name-only", "crew/b").split() == ["2.txt", "README"]

    (shop.notes / "tracker").write_text(text := listed(1, 2))
    shop.write({"b.json": text})
    run.until("1", "landed")
    run.process.send_signal(signal.SIGINT)

    assert run.ends().stderr.count("stays as it was") == 1
    assert [item for _, item in shop.attempts] == ["1", "2"]
    assert "Use tea." in (shop.notes / "prompt-2").read_text()


@pytest.mark.slow
def test_an_issue_that_is_closed_during_its_tests_does_not_land(shop):
    issues = [{"number": it, "title": "A", "body": "Do."} for it in (1, 2)]
    (shop.notes / "tracker").write_text(json.dumps(issues))
    (shop.notes / "later").write_text(json.dumps(issues[1:]))
    test = '[ "$MESH_ITEM" != 1 ] || cp "$NOTES/later" "$NOTES/tracker"'
    shop.configure({"ann": WRITES}, test=test, refresh='cat "$NOTES/tracker" > b.json')

    items = shop.start("run", "b.json", "--json").ends().items

    assert (items["1"]["stage"], items["2"]["stage"]) == ("cancelled", "landed")
    assert shop.git("ls-tree", "--name-only", "crew/b").split() == ["2.txt", "README"]


@pytest.mark.slow
def test_a_run_goes_on_with_a_recent_list_while_its_tracker_is_down(shop):
    (shop.notes / "tracker").write_text(json.dumps([{"number": 1, "title": "A", "body": "Do."}]))
    shop.configure({"ann": WRITES}, refresh='cat "$NOTES/tracker" > b.json')
    shop.start("run", "b.json").ends()
    (shop.notes / "tracker").unlink()

    run = shop.start("run", "b.json", "--json").ends()

    assert "stays as the last run had it" in run.stderr
    assert run.items["1"]["stage"] == "landed"
    [copy] = shop.top.glob(".git/mesh-crew/*.backlog")
    os.utime(copy, (0, 0))
    assert "may be out of date" in shop.start("run", "b.json").ends(2).stderr


@pytest.mark.slow
@pytest.mark.parametrize("outage", ["exit 3", """echo '{"message": "Down"}' > b.json"""])
def test_nothing_lands_while_the_tracker_cannot_say_that_its_issue_is_open(shop, outage):
    issues = [{"number": it, "title": "A", "body": "Do."} for it in (1, 2)]
    (shop.notes / "tracker").write_text(json.dumps(issues))
    refresh = f'if [ -e "$NOTES/down" ]; then {outage}; else cat "$NOTES/tracker" > b.json; fi'
    test = '[ -z "$MESH_ITEM" ] || touch "$NOTES/down"'
    shop.configure({"ann": WRITES}, test=test, refresh=refresh, timeout=20)

    items = shop.start("run", "b.json", "--json").ends(1).items

    assert "whether its issue is still open" in items["1"]["note"]
    assert shop.git("ls-tree", "--name-only", "crew/b").split() == ["README"]

    (shop.notes / "down").unlink()
    (shop.notes / "tracker").write_text(json.dumps(issues[1:]))
    shop.configure({"ann": WRITES}, refresh=refresh)
    shop.start("run", "b.json").ends()
    assert shop.git("ls-tree", "--name-only", "crew/b").split() == ["2.txt", "README"]
    assert sorted(item for _, item in shop.attempts) == ["1", "2"]


@pytest.mark.slow
def test_a_reopened_issue_gets_a_commit_of_its_own_and_a_skipped_one_fails_the_run(shop):
    issue = {"number": 1, "title": "A", "body": "Do.", "stateReason": ""}
    deferred = {"number": 2, "title": "B", "body": "", "state": "deferred"}
    blocked = {"number": 3, "title": "C", "body": "", "blockedBy": [{"number": 9, "state": "OPEN"}]}
    (shop.notes / "go").touch()
    shop.configure({"ann": CODER})
    shop.write({"b.json": json.dumps([issue, deferred])})
    shop.start("run", "b.json").ends()

    shop.write({"b.json": json.dumps([issue | {"stateReason": "REOPENED"}, deferred, blocked])})
    run = shop.start("run", "b.json", "--json").ends(1)

    assert (run.events[0]["landed"], run.items["1"]["stage"]) == (0, "landed")
    assert [it["title"] for it in run.events[-1]["skipped"]] == ["C"]
    assert "asked for again" in (shop.notes / "prompt-1").read_text()
    assert "1 open item was skipped" in shop.start("run", "b.json").ends(1).stdout
    assert shop.git("show", "crew/b:1.txt").split() == ["1", "1"]
