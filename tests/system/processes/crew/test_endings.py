"""How attempts end, what the checks and hooks make of them, and what people are told."""

import json
import os

import pytest

import mesh
from tests.support.crews.project import WRITES

pytestmark = pytest.mark.slow

CLAUDE = r"""#!/bin/sh
prompt=$(cat); usd=0.5; more=''
case $prompt in "Review a change"*) job=review;; *) job=work;; esac
echo "$job $MESH_ITEM $*" >> "$NOTES/attempts"; echo "$prompt" >> "$NOTES/$job-$MESH_ITEM"
case $job-$MESH_ITEM in
  work-silent) touch silent; said='It may work.';;
  work-costly) if [ -e costly ]; then said=DONE; usd=3; else touch costly; usd=2
      more='"is_error": true, "terminal_reason": "budget_exhausted",'; fi;;
  work-price) echo 4 > price; echo 'grep -q 4 price' > test.sh; said=DONE
      more='"permission_denials": [{"tool_name": "Bash", "tool_input": {"command": "curl x"}}],';;
  work-logged-out) echo 'Please log in.' >&2; exit 1;;
  review-*) said=APPROVE;;
esac
echo "{\"type\": \"result\", $more \"total_cost_usd\": $usd, \"result\": \"$said\"}"
"""


def test_a_known_agent_says_how_it_has_ended_and_judges_a_change_to_the_tests(shop):
    (shop.home / "claude").write_text(CLAUDE)
    (shop.home / "claude").chmod(0o755)
    shop.env["PATH"] = f"{shop.home}{os.pathsep}{shop.env['PATH']}"
    shop.commit("Test", {"price": "3", "test.sh": "grep -q 3 price"})
    shop.write({"crew.toml": 'test = "sh test.sh"\n[agents.claude]\nretries = 0\n'})
    shop.backlog("Silent", "Costly", "Price", "Logged out")

    run = shop.run("--no-sandbox").ends(1)

    items, bill = run.items, run.events[-1]["bill"]
    assert sorted(shop.landed()) == ["costly", "price"]
    assert "It may work." in items["silent"]["note"]
    assert {id: row["usd"] for id, row in items.items()} == {
        "silent": 1, "costly": 5, "price": 1, "logged-out": 0,
    }  # fmt: skip
    limits = [it[it.index("--max-budget-usd") + 1] for it in shop.attempts if it[1] == "costly"]
    assert limits == ["2.0", "4.0"]
    assert "With test.sh as before the change" in (shop.notes / "review-price").read_text()
    assert "its agent was not allowed to run: curl x" in items["price"]["warnings"]
    assert {it["agent"]: it["usd"] for it in bill["agents"]} == {
        "claude": 6.5,
        "claude-review": 0.5,
    }


def test_work_that_is_cut_off_is_continued_and_a_secret_is_never_stored(shop):
    script = """cat >> "$NOTES/prompts"
    if [ ! -e half ]; then touch half; cp .env backup; sleep 600
    elif [ ! -e whole ]; then touch whole; else rm backup; fi"""
    shop.commit("Ignore", {".gitignore": ".env"})
    shop.write({".env": "KEY=made-up-0123456789abcdef\n"})
    shop.configure({"ann": {"command": script, "timeout": 10}}, copy=".env")
    shop.backlog("A")

    assert shop.run().ends().items["a"]["round"] == 3

    assert "A secret was in backup" in (shop.notes / "prompts").read_text()
    assert shop.git("diff", "--name-only", "main", "crew/backlog").split() == ["half", "whole"]
    objects = shop.git("cat-file", "--batch-all-objects", "--batch-check").splitlines()
    blobs = [row.split()[0] for row in objects if " blob " in row]
    assert "made-up" not in shop.git("show", *blobs)


def test_hooks_shape_the_commit_and_people_are_notified_once(shop):
    script = """case $MESH_ITEM-$(cat) in
      asks-*) echo 'BLOCKED: Which one?';;
      *'commit-msg hook'*) printf 'Subject: fix: a\\nDONE\\n';;
      *) echo messy > a.txt; echo DONE;; esac"""
    shop.hook("pre-commit", "[ ! -e a.txt ] || echo tidy > a.txt")
    shop.hook("commit-msg", 'grep -q ^fix: "$1" && grep -q ^Signed-off-by: "$1"')
    told = {name: f'cat >> "$NOTES/{name}"' for name in ("notify", "publish")}
    shop.configure({"ann": script}, sign_off=True, **told)
    shop.backlog("A", "Asks")

    shop.run().ends(1)
    shop.run().ends(1)

    assert shop.git("show", "crew/backlog:a.txt") == "tidy"
    said = shop.git("log", "-1", "--format=%s%n%(trailers:key=Signed-off-by)", "crew/backlog")
    assert said == "fix: a\nSigned-off-by: Ann <ann@example.org>"
    item, *ends = map(json.loads, (shop.notes / "notify").read_text().splitlines())
    assert (item["item"], "Which one?" in item["note"]) == ("asks", True)
    assert [len(end["items"]) for end in ends] == [2, 2]
    published = json.loads((shop.notes / "publish").read_text())
    assert published["commit"] == shop.git("rev-parse", "crew/backlog")


def test_a_test_that_reads_the_item_does_not_blame_the_branch(shop):
    test = 'test -z "$MESH_ITEM" || test -e "$MESH_ITEM.txt"'
    shop.configure({"ann": "touch wrong"}, test=test, rounds=1)
    shop.backlog("A")

    assert "1 setback" in shop.run().ends(1).items["a"]["note"]


def test_a_lost_write_of_an_items_progress_neither_hangs_a_run_nor_costs_its_work(shop):
    shop.configure({"ann": f"{WRITES}; touch crew.toml"})
    shop.backlog("A")
    folder = shop.run().ends(1).events[0]["dir"]
    [crew] = json.loads((shop.top / ".git/mesh-crew/memory.json").read_text())["crews"].values()
    with mesh.embedded(dir=folder) as client:
        client.board.put(f"mesh-crew/{crew}/progress/a", {"id": "a"})

    assert "protected" in shop.run().ends(1).items["a"]["note"]

    shop.revise("a", "--accept")
    shop.run().ends()
    assert len(shop.attempts) == 1


def test_an_attempt_that_overspends_the_budget_still_lands(shop):
    script = """touch $MESH_ITEM; echo '{"usd": 6}'"""
    agents = {"ann": {"command": script, "cost": "usd", "reserve": 1}}
    shop.configure(agents, budget=5)
    shop.backlog("A", "B\nafter: a")

    assert "budget is used up" in shop.run().ends(1).events[-1]["halted"]

    assert shop.landed() == ["a"]
    shop.configure(agents, budget=20)
    shop.run().ends()
    assert len(shop.attempts) == 2


def test_no_acceptance_makes_an_empty_commit(shop):
    shop.configure({"ann": f'[ "$MESH_ITEM" = idle ] || {{ {WRITES}; }}'})
    shop.backlog("Idle", "Edited\nFirst.")
    said = shop.start("run", "backlog.md").ends(1).stdout
    assert ("remove it from the backlog" in said, "--accept" in said) == (True, False)
    assert "idle has no change" in shop.revise("idle", "--accept", status=2).stderr
    tip = shop.git("rev-parse", "crew/backlog")
    shop.backlog("Edited\nFirst!")
    shop.run().ends(1)

    assert tip[:10] in shop.start("show", "edited").ends().stdout.partition("Earlier commits")[2]
    shop.revise("edited", "--accept")

    assert shop.run().ends().items["edited"]["stage"] == "landed"
    assert shop.git("rev-parse", "crew/backlog") == tip
