import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mesh.crew.backlog import ITEMS_LIMIT, TEXT_BYTES, name_of, parse_backlog, read_backlog, slug
from mesh.crew.errors import CrewError

CLEAN = """\
## Fix the total
id: total

It is off by a cent.

```sh
## not an item
after: nothing
```

### Steps

## Café: print a receipt
after: total

Use the total.
"""


def read(text, landed=()):
    return [(it.id, it.title, it.text, it.after) for it in parse_backlog(text, landed).items]


def test_each_heading_is_an_item():
    assert read(CLEAN) == [
        (
            "total", "Fix the total",
            "It is off by a cent.\n\n```sh\n## not an item\nafter: nothing\n```\n\n### Steps", [],
        ),
        ("café-print-a-receipt", "Café: print a receipt", "Use the total.", ["total"]),
    ]  # fmt: skip


@pytest.mark.parametrize(
    "saved",
    [
        CLEAN.encode("utf-8-sig"),
        CLEAN.encode("utf-16"),
        CLEAN.replace("\n", "\r\n").encode(),
        CLEAN.replace("\n", "  \n").encode(),
        CLEAN.replace("é", "e\N{COMBINING ACUTE ACCENT}").encode(),
        f"---\ntitle: Shop\n---\n# The shop\n\nProse, and\n- [ ] a box.\n\n{CLEAN}".encode(),
        f"<!--\n## Not yet\n-->\n{CLEAN}\n# Notes\n\nMore prose.".encode(),
        CLEAN.replace("id: total", "\n- **ID:** `total`")
        .replace("after: total", "After: Fix the total")
        .encode(),
        CLEAN.replace("after: total\n", "")
        .replace("Use the total.", "Use the total.\n\nafter: total")
        .encode(),
    ],
)
def test_a_file_as_people_save_it_reads_like_a_clean_one(tmp_path, saved):
    (tmp_path / "backlog.md").write_bytes(saved)

    assert read_backlog(tmp_path / "backlog.md") == parse_backlog(CLEAN)


def test_ids_keep_their_script():
    titles = ["Исправить сумму", "修复 合计", "कुल ठीक करें", "Don't round!"]

    assert [*map(slug, titles)] == ["исправить-сумму", "修复-合计", "कुल-ठीक-करें", "dont-round"]
    assert name_of(Path("plans/Sprint 7.md")) == "sprint-7"


def test_without_headings_each_open_checkbox_is_an_item():
    text = "# Todo\n- [x] Open\n- [ ] Menu\n  after: open\n  Green tea.\n  - [ ] Prices\n"
    text += "1. [ ] Hours\n- Other"

    assert read(text) == [
        ("menu", "Menu", "Green tea.\n- [ ] Prices", ["prices"]),
        ("prices", "Prices", "", []),
        ("hours", "Hours", "", []),
    ]


def test_the_list_of_github_is_a_backlog():
    issues = [
        {"number": 8, "title": "Receipt", "body": "After: #7\r\nPrint it."},
        {"number": 7, "title": "Total", "body": None},
        {"number": 6, "title": "Done", "body": "", "state": "CLOSED"},
    ]

    assert read(json.dumps(issues)) == [
        ("8", "Receipt", "Print it.", ["7"]),
        ("7", "Total", "", []),
    ]


def test_the_lines_of_beads_are_a_backlog():
    def on(other, kind="blocks"):
        return {"depends_on_id": other, "type": kind}

    issues = [
        {"id": "bd-1", "title": "Old", "status": "closed"},
        {"id": "bd-2", "title": "Epic", "description": "All.", "acceptance_criteria": "It works."},
        {"id": "bd-2.1", "title": "Part", "dependencies": [on("bd-1"), on("bd-2", "parent-child")]},
        {
            "id": "bd-3",
            "title": "Next",
            "dependencies": [on("bd-2"), on("bd-0"), on("bd-2.1", "related")],
        },
    ]
    backlog = parse_backlog("\n".join(map(json.dumps, issues)))

    assert {it.id: it.after for it in backlog.items} == {
        "bd-2": ["bd-2.1"],
        "bd-2.1": [],
        "bd-3": ["bd-2"],
    }
    assert backlog.items[0].text == "All.\n\nAcceptance criteria:\nIt works."
    assert "bd-0" in backlog.warnings[0]


def test_an_item_may_come_after_one_that_has_landed_and_was_removed():
    assert read("## B\nafter: a", landed=["a"]) == [("b", "B", "", ["a"])]


def test_prose_that_looks_like_a_field_stays_text_with_a_warning():
    backlog = parse_backlog("## A\nBefore: red\nAfter: blue")

    assert backlog.items[0].text == "Before: red\nAfter: blue"
    assert "names no item" in backlog.warnings[0]


def test_a_section_of_checkboxes_gives_a_warning():
    [warning] = parse_backlog("## Done\n- [x] A\n- [x] B\n## C\nSteps:\n- [ ] One").warnings

    assert warning.startswith("done is one item")


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("", "has no item"),
        ("[]", "has no item"),
        ("## Fix C\n## Fix C++", "line 1 and line 2 both have the id fix-c"),
        ("## A\nafter: b\n## B\nafter: a", "a cycle"),
        ("## A\nafter: a", "a cycle"),
        ("## A\n## B\nafter: a, c", "line 2: b comes after 'a, c', but no item"),
        ("## A\nid: --force", "cannot be an id"),
        ("## A\nid: a/b", "cannot be an id"),
        ("## A\nid: a\nid: b", "two ids"),
        ("## ???", "add an `id:` line"),
        ("## A\n```\n## B", "line 2: this code block is never closed"),
        ("## A\n\n##B", "line 3: put an ordinary space"),
        ("## A\n<details>\n</details>\n## B", "line 4: put a blank line"),
        ('[{"number": 1, "title": "A"}]', "--json number,title,body"),
        ('[{"number": 1,}]', "not valid JSON"),
        pytest.param(f"## A\n{'x' * (TEXT_BYTES + 1)}", "too large", id="long"),
        pytest.param(json.dumps([{"title": "A"}] * (ITEMS_LIMIT + 1)), "the limit", id="many"),
    ],
)
def test_a_mistake_is_named(tmp_path, text, cause):
    (tmp_path / "backlog.md").write_text(text)

    with pytest.raises(CrewError) as refusal:
        read_backlog(tmp_path / "backlog.md")
    assert cause in str(refusal.value)


PIECES = [
    "## ",
    "- [ ] ",
    "id: ",
    "after: ",
    "\n",
    "```",
    "a",
    "b",
    "$(x)",
    "..",
    "/",
    " ",
    "-",
    "é",
]


@given(st.lists(st.sampled_from(PIECES), max_size=20).map("".join))
def test_an_id_is_always_safe_in_a_command_and_in_a_ref(text):
    try:
        items = parse_backlog(text).items
    except ValueError:
        return
    for item in items:
        assert item.id[0].isalnum()
        assert all(each.isalnum() or each in "._-" for each in item.id)
        assert ".." not in item.id
