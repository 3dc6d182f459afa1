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
