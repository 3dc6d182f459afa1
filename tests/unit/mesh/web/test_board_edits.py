"""Saving an entry undoes nobody's write, on a simulated peer."""

import asyncio
import json
from datetime import date, datetime
from decimal import Decimal
from functools import partial
from zoneinfo import ZoneInfo

import pytest

from protocols.blackboard.keys import TYPES
from tests.support.web import editing


@pytest.fixture
def editor():
    with editing.editor() as made:
        yield made


@pytest.mark.parametrize("is_late", [False, True], ids=["while it is open", "at the last moment"])
@pytest.mark.parametrize(
    ("meanwhile", "said", "left"),
    [
        (lambda it: it.board.put("a/k", "theirs"), r"was changed at .* now: theirs", "theirs"),
        (lambda it: it.board.delete("a/k"), "has expired or was deleted", None),
        (lambda it: it.mesh.run(61), "has expired or was deleted", None),
    ],
    ids=["written", "deleted", "expired"],
)
def test_a_conflict_is_reported_and_nothing_is_written(editor, meanwhile, said, left, is_late):
    editor.board.put("a/k", "old", ttl=60)
    opened = editor.open("a/k")
    if is_late:
        editor.before_write = lambda: meanwhile(editor)
    else:
        meanwhile(editor)
    with pytest.raises(ValueError, match=said):
        editor.save(opened, "mine")
    assert editor.board.get("a/k") == left


def test_an_edit_keeps_the_type_the_embedding_and_the_expiry_of_an_entry(editor):
    editor.board.put("a/k", "old", type="multivalue", ttl=60, embedding=[1.0, 0.0])
    before, opened = editor.board.entry("a/k"), editor.open("a/k")
    editor.mesh.run(30)
    editor.save(opened, "")
    after = editor.board.entry("a/k")
    assert (after.value, after.type, after.embedding) == ([""], "multivalue", [1.0, 0.0])
    assert after.expires == before.expires


def test_an_edit_of_a_part_merges_with_other_edits_and_revives_no_deleted_entry(editor):
    editor.board.set("a/map", "x", 1)
    editor.board.increment("a/count", 1)
    fields, count = editor.open("a/map"), editor.open("a/count")
    editor.board.set("a/map", "x", 2)
    editor.board.increment("a/count", 1)
    editor.save(fields, "y", "3", call="set")
    editor.save(count, "5", call="increment")
    with pytest.raises(ValueError, match="was changed"):
        editor.save(fields, "x", "3", call="set")
    assert (editor.board.get("a/map"), editor.board.get("a/count")) == ({"x": 2, "y": 3}, 7)
    editor.board.delete("a/count")
    with pytest.raises(ValueError, match="was deleted"):
        editor.save(count, "5", call="increment")


WRITES = {
    "register": lambda board, n: board.put("a/k", n),
    "multivalue": lambda board, n: board.put("a/k", n, type="multivalue"),
    "counter": lambda board, n: board.increment("a/k", n),
    "set": lambda board, n: board.add("a/k", n),
    "map": lambda board, n: board.set("a/k", "field", n),
    "log": lambda board, n: board.append("a/k", n),
    "pheromone": lambda board, n: board.deposit("a/k", n),
}


@pytest.mark.parametrize("kind", TYPES)
def test_a_delete_takes_only_the_version_that_was_opened(editor, kind):
    write = partial(WRITES[kind], editor.board)
    write(1)
    early = editor.open("a/k")
    write(2)
    late = editor.open("a/k")
    for opened in (early, late):
        editor.before_write = partial(write, 3)
        with pytest.raises(ValueError, match="was changed"):
            asyncio.run(opened.delete())
    editor.before_write, opened = lambda: None, editor.open("a/k")
    editor.mesh.run(5)
    assert (asyncio.run(opened.delete()), editor.board.entry("a/k")) == ("Deleted", None)


def test_a_new_entry_does_not_replace_an_existing_one(editor):
    editor.board.put("k", 0)
    editor.board.delete("k")
    editor.create("k", 1)
    editor.before_write = lambda: editor.board.put("late", 1)
    for key in ("k", "late"):
        with pytest.raises(ValueError, match="exists already"):
            editor.create(key, 2)
        assert editor.board.get(key) == 1


def test_a_value_that_json_cannot_hold_has_no_form(editor):
    edit = {"key": "a/k", "action": "put", "value": {"raw": b"\0"}}
    editor.mesh.client.ask("board.write", {"edits": [edit]})
    assert editor.open("a/k").forms() == {}


def test_an_edit_keeps_the_types_of_what_it_shows_as_text(editor):
    at = datetime(2026, 3, 28, 9, tzinfo=ZoneInfo("Europe/Berlin"))
    order = {
        "total": Decimal("19.90"),
        "at": at,
        "paid": {7: at.date()},
        "rates": ["a", Decimal(1)],
    }
    editor.board.put("a/k", order)
    opened = editor.open("a/k")
    assert editor.save(opened) == "Nothing was changed"
    edited = json.loads(opened.forms()["put"][0].text)
    edited |= {"total": "24.50", "note": "5.00", "rates": ["1"]}
    edited["paid"]["8"] = "2026-04-01"
    editor.save(opened, json.dumps(edited))
    order |= {"total": Decimal("24.50"), "note": "5.00", "rates": [Decimal(1)]}
    order["paid"][8] = date(2026, 4, 1)
    assert repr(editor.board.get("a/k")) == repr(order)

    editor.board.put("a/k", Decimal("1.50"))
    for typed, stored in (("2.50", Decimal("2.50")), ("unknown", "unknown")):
        editor.save(editor.open("a/k"), typed)
        assert editor.board.get("a/k") == stored
