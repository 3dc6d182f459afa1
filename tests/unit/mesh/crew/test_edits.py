import json
from pathlib import PurePath

import pytest

from mesh.crew.backlog.drafts import Known
from mesh.crew.backlog.edits import merge_edits
from mesh.crew.backlog.reading import read_backlog
from mesh.crew.records import Item, Progress
from mesh.crew.stages import Facts, Rules, decide


class Hosts:
    def __init__(self):
        self.shared, self.read = {}, {}

    def run(self, host, **texts):
        file = [Item(id, id, text) for id, text in texts.items()]
        edits = merge_edits(file, self.shared, self.read.get(host))
        self.shared |= {item.id: item for item in edits.items}
        self.read[host] = edits.read
        return edits.notices

    def lists(self, host, numbers, *, key="number", closed=(), is_fetched=False):
        """Take a tracker's list, and return the stage of each item that is not worked on."""
        rows = [{key: it, "title": "A", "body": "", "closed": it in closed} for it in numbers]
        known = Known(self.texts, self.shared)
        file = read_backlog(PurePath("issues.json"), json.dumps(rows).encode(), "", known)
        edits = merge_edits(
            file.items, self.shared, self.read.get(host), is_fetched=is_fetched,
            closed=file.closed, unlisted=file.unlisted,
        )  # fmt: skip
        self.shared |= {item.id: item for item in edits.items}
        self.read[host] = edits.read
        facts = {id: Facts(item, [], {}) for id, item in self.shared.items()}
        stages = {id: decide(Progress(id), it, Rules()).stage for id, it in facts.items()}
        assert all(
            it.outdates(it.revision) == (stages[id] != "working") for id, it in facts.items()
        )
        return {id: stage for id, stage in stages.items() if stage != "working"}

    @property
    def texts(self):
        return {id: item.text for id, item in self.shared.items() if not item.is_removed}


def test_a_host_with_an_older_file_undoes_nothing_and_is_told():
    hosts = Hosts()
    assert hosts.run("ann", a="1", b="2") == hosts.run("bob", a="1", b="2") == []
    hosts.run("ann", a="edited", c="new")

    for host in ("bob", "bob", "newcomer", "newcomer"):
        [notice] = hosts.run(host, a="1", b="2")
        assert "in a, b, c." in notice
        assert hosts.texts == {"a": "edited", "c": "new"}
    assert hosts.run("bob", a="edited", c="new") == []


def test_edits_of_different_items_at_two_hosts_both_count():
    hosts = Hosts()
    hosts.run("ann", a="1", b="2")
    hosts.run("bob", a="1", b="2")
    hosts.run("ann", a="ann's", b="2")
    hosts.run("bob", a="1", b="bob's")

    assert hosts.texts == {"a": "ann's", "b": "bob's"}


def test_an_item_that_was_removed_can_come_back():
    hosts = Hosts()
    for texts in ({"a": "1", "b": "2"}, {"a": "1"}, {"a": "1", "b": "2"}):
        hosts.run("ann", **texts)
        assert hosts.texts == texts


def test_only_a_text_indicates_a_rename():
    hosts = Hosts()
    hosts.run("ann", old="text", empty="")
    hosts.run("ann", new="text", other="")

    assert (hosts.shared["new"].former_id, hosts.shared["other"].former_id) == ("old", "")


def test_a_comment_changes_only_the_context_and_predecessors_are_written_first():
    first = merge_edits([Item("b", "B", "2", ["a"]), Item("a", "A", "1")], {}, None)
    assert [item.id for item in first.items] == ["a", "b"]

    file = [Item("b", "B", "2", ["a"], context="Use SHA-256."), Item("a", "A", "1")]
    [item] = merge_edits(file, {it.id: it for it in first.items}, first.read).items

    assert (item.context, item.text_digest) == ("Use SHA-256.", first.items[1].text_digest)


@pytest.mark.parametrize(("key", "size"), [("number", 30), ("iid", 20), ("iid", 30), ("id", 50)])
def test_an_issue_that_may_have_fallen_off_the_first_page_waits_until_a_list_tells(key, size):
    hosts = Hosts()
    hosts.lists("ann", range(size, 0, -1), key=key)

    for _ in range(2):
        stages = hosts.lists("ann", range(size + 2, 2, -1), key=key)
        assert stages == {"1": "blocked", "2": "blocked"}
    assert hosts.lists("ann", range(size + 2, 1, -1), key=key) == {"1": "cancelled"}


def test_an_issue_is_cancelled_if_a_full_page_goes_on_with_older_ones():
    hosts = Hosts()
    hosts.lists("ann", range(31, 1, -1))
    assert hosts.lists("ann", range(30, 0, -1)) == {"31": "cancelled"}


def test_a_hosts_first_run_cancels_what_its_tracker_has_closed():
    hosts = Hosts()
    hosts.lists("ann", [3, 2, 1])

    assert hosts.lists("bob", [3, 1], closed=[1]) == {"1": "cancelled"}
    assert hosts.lists("cem", [3], is_fetched=True) == {"1": "cancelled", "2": "cancelled"}
    assert hosts.lists("ann", [3, 2], is_fetched=True) == {"1": "cancelled"}
