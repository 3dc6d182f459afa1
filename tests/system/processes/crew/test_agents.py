"""Which agent gets the work, and what it costs."""

from collections import Counter

import pytest

from tests.support.crews.project import WRITES, until

pytestmark = pytest.mark.slow


def paid(usd, script=WRITES):
    command = f'({script}) > /dev/null; echo \'{{"said": "Done.", "usd": {usd}}}\''
    return {"command": command, "result": "said", "cost": "usd", "reserve": 2}


def test_an_agent_at_its_usage_limit_costs_no_round_and_no_money(shop):
    limited = paid(1) | {"command": "exit 42", "limit_status": 42}
    shop.configure({"tired": limited, "fresh": paid(0.5, f"sleep 0.3; {WRITES}")})
    shop.backlog(*"ABCDEF")

    run = shop.run().ends()

    assert {(row["agent"], row["round"], row["usd"]) for row in run.items.values()} == {
        ("fresh", 1, 0.5)
    }
    assert "tired" in {agent for agent, _ in shop.attempts}
    bill = run.events[-1]["bill"]
    assert (bill["usd"], [each["usd"] for each in bill["agents"]]) == (3, [3, 0])
    assert shop.show()["bill"] == bill


def test_a_log_says_that_the_only_agent_is_at_its_usage_limit(shop):
    shop.configure({"tired": {"command": "exit 42", "limit_status": 42}})
    shop.backlog("A")

    run = shop.start("run", "backlog.md")

    until(lambda: "usage limit" in run.stderr, "a line that says so")
    assert len(shop.attempts) == 1


def test_the_agent_that_lands_more_gets_more_of_the_work(shop):
    sloppy = 'sleep 0.3; echo "BUG $$" > $MESH_ITEM.txt'
    shop.configure({"careful": f"sleep 0.3; {WRITES}", "sloppy": sloppy}, rounds=5)
    shop.backlog(*(f"Item {number}" for number in range(24)))

    shop.run().ends()

    counts = Counter(agent for agent, _ in shop.attempts)
    assert counts["careful"] == 24
    assert 0 < counts["sloppy"] < 12


def test_if_one_agent_changes_nothing_another_tries(shop):
    shop.configure({"idle": {"command": "true", "bid": 0}, "busy": {"command": WRITES, "bid": 900}})
    shop.backlog("A")

    assert shop.run().ends().items["a"]["round"] == 1
    assert shop.attempts == [("idle", "a"), ("busy", "a")]


def test_the_budget_stops_the_backlog_and_a_larger_one_continues_it(shop):
    shop.configure({"ann": paid(2)}, budget=5)
    shop.backlog(*"ABCDE")

    end = shop.run().ends(1).events[-1]

    assert (end["bill"]["usd"], len(shop.landed())) == (4, 2)
    assert "budget is used up" in end["halted"]
    shop.configure({"ann": paid(2)}, budget=12)
    assert shop.run().ends().events[-1]["bill"]["usd"] == 10
    assert len(shop.attempts) == 5


def test_agents_that_cannot_work_do_not_use_up_the_backlog(shop):
    script = f'[ -e "$NOTES/logged-in" ] || {{ echo "Please log in." >&2; exit 1; }}; {WRITES}'
    shop.configure({"ann": {"command": script, "retries": 0}})
    shop.backlog(*(f"Item {number}" for number in range(12)))

    run = shop.run().ends(1)

    assert "Please log in." in run.items["item-0"]["note"]
    assert len(shop.attempts) <= 5
    (shop.notes / "logged-in").touch()
    shop.run().ends()
    assert len(shop.landed()) == 12
    assert "Please log in." in shop.show()["bill"]["agents"][0]["error"]
