import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mesh.crew.backlog.drafts import TEXT_BYTES, Known
from mesh.crew.backlog.reading import ITEMS_LIMIT, name_of, read_backlog
from mesh.crew.errors import CrewError
from mesh.crew.ids import slug
from mesh.crew.records import Item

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


def parse_backlog(text, items="", name="backlog.md", **known):
    data = text if isinstance(text, str | bytes) else json.dumps(text)
    data = data.encode() if isinstance(data, str) else data
    return read_backlog(Path(name), data, items, Known(**known))


def read(text, **options):
    return [(it.id, it.title, it.text, it.after) for it in parse_backlog(text, **options).items]


def order(text, **options):
    return {it.id: it.after for it in parse_backlog(text, **options).items}


def skipped(text, **options):
    return {it.title: it.why for it in parse_backlog(text, **options).skipped}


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
        f"---\ntitle: Shop\n---\n# The shop\n\nProse, and\n- [x] a box.\n\n{CLEAN}".encode(),
        f"<!--\n## Not yet\n-->\n{CLEAN}\n# Notes\n\nMore prose.".encode(),
        CLEAN.replace("id: total", "\n- **ID:** `total`")
        .replace("after: total", "After: Fix the total")
        .encode(),
        CLEAN.replace("after: total\n", "")
        .replace("Use the total.", "Use the total.\n\nafter: total")
        .encode(),
    ],
)
def test_a_file_as_people_save_it_reads_like_a_clean_one(saved):
    assert read(saved) == read(CLEAN)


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
            "dependencies": [on("bd-2"), on("bd-2.1", "related")],
        },
    ]
    backlog = parse_backlog("\n".join(map(json.dumps, issues)))

    assert {it.id: it.after for it in backlog.items} == {
        "bd-2": ["bd-2.1"],
        "bd-2.1": [],
        "bd-3": ["bd-2"],
    }
    assert backlog.items[0].text == "All.\n\nAcceptance criteria:\nIt works."


def test_an_item_may_come_after_one_that_has_landed_and_was_removed():
    assert read("## B\nafter: a", landed={"a": ["0"]}) == [("b", "B", "", ["a"])]


def test_prose_that_looks_like_a_field_stays_text_with_a_warning():
    backlog = parse_backlog("## A\nBefore: red\nAfter: blue")

    assert backlog.items[0].text == "Before: red\nAfter: blue"
    assert "names no item" in backlog.warnings[0]


@pytest.mark.parametrize(
    ("text", "ids", "left_out"),
    [
        ("# To do\n- [ ] A\n- [ ] B\n## Notes\nAsk first.", "a b", ["Notes"]),
        ("## A\n## [x] B\n## ~~C~~\n## D ✅\n## [ ] E\n## Done\n- F\n## Notes", "a e", ["Notes"]),
        ("# Open\n## A\n# Done\n## B", "a", []),
        ("# Archive\n## A", "a", []),
        ("## To do\n- [ ] A\n## Done\n- [x] B\n- [ ] C", "a", ["C"]),
        ("## ✅ To do\n- [ ] A\n- [ ] ~~B~~", "a", []),
        ("## High priority\n### A\nText.\n### B\n## Later\nNothing.", "a b", ["Later"]),
        ("# Plan\n### A\nText.\n### [x] B\nText.", "a", []),
        ("### Shop\n- [ ] A\n### Till\n- [ ] B\n### Rest", "a b", ["Rest"]),
        ("## A\nText.\n- [ ] Tests\n## B\n### Steps\n- [ ] One", "a b", []),
        ("## Notes\nid: notes", "notes", []),
        ("- [ ] A\n- [-] B\n- [ ] C\n  after: b\n\n-[ ] D", "a", ["-[ ] D", "B", "C"]),
        ("- [x] A", "", []),
        ("## Next\nAdd the button.\n## Later\nafter: next", "next later", []),
        ("## ~~A~~ B\n## ~~C~~ (not needed)", "a-b", []),
    ],
)
def test_each_heading_and_checkbox_is_accounted_for(text, ids, left_out):
    assert (list(order(text)), list(skipped(text))) == (ids.split(), left_out)


@pytest.mark.parametrize(
    ("text", "line", "readings"),
    [
        ("- [ ] A\n## B\nText.", 1, {"checkboxes": ["a"], "##": ["b"]}),
        ("## A\nText.\n## B\n- [ ] C", 3, {"checkboxes": ["c"], "##": ["a", "b"]}),
        ("## A\n### B\nText.", 1, {"###": ["b"], "##": ["a"]}),
        ("### A\nText.\n- [ ] B\n### C\nText.", 1, {"###": ["a", "c"], "checkboxes": ["b"]}),
    ],
)
def test_a_file_with_two_readings_needs_the_setting_or_a_crew_that_has_one(text, line, readings):
    with pytest.raises(CrewError, match=f"line {line}: this file can be read in two") as refusal:
        parse_backlog(text)

    for items, ids in readings.items():
        assert f'items = "{items}"' in str(refusal.value)
        assert list(order(text, items=items)) == list(order(text, listed=ids[:1])) == ids


def test_a_checkbox_knows_its_headings():
    [item] = parse_backlog("# Shop\n## Bugs\n### Till\n- [ ] A").items

    assert (item.text, item.context.endswith("Bugs > Till")) == ("", True)


def test_other_words_for_after_count_and_stay_in_the_text():
    text = "## A\n## B\n**Depends on:** a\n## C\nDo it.\n\n- Blocked by: A and B"

    assert order(text) == {"a": [], "b": ["a"], "c": ["a", "b"]}
    assert read(text)[1][2] == "**Depends on:** a"


def test_removing_a_predecessor_neither_spoils_the_file_nor_revises_its_dependent():
    rest = "## B\nafter: a\n## C\nText.\n\nafter: a"

    assert read(rest, listed=["a", "b", "c"]) == read(f"## A\n{rest}")[1:]


SPEC_KIT = """\
# Tasks: Albums
## Format: `[ID] [P?] [Story] Description`
## Phase 1: Setup
- [x] T001 Create the package
- [ ] T002 [P] Add a linter
- [ ] T003 [P] Add a formatter
## Phase 2: User Story 1
- [ ] T004 [P] [US1] Add the model
- [ ] T005 [P] [US1] Add the service (depends on T004)
- [X] T006 Add a page
- [ ] T007 Add a link
## Checklist
- [ ] All have tests
"""
KIRO = """\
# Implementation Plan
## Overview
## Tasks
- [ ] 1. Set up
  - _Requirements: 1.1_
- [ ]* 1.1 Test it
- [ ] 2. Add models
  - [-] 2.1 Add users
  - [ ] 2.2 Add albums
- [ ] 3. Checkpoint
"""


def test_the_tasks_of_spec_kit_run_in_turn_or_side_by_side():
    assert order(SPEC_KIT) == {
        "T002": [], "T003": [], "T004": ["T002", "T003"], "T005": ["T004"], "T007": ["T005"],
    }  # fmt: skip
    assert [title[:6] for title in skipped(SPEC_KIT)] == ["Format", "All ha"]
    assert read(SPEC_KIT)[2][1:3] == ("Add the model", "Add the model")


def test_the_tasks_of_kiro_run_in_turn_or_in_their_waves():
    waves = json.dumps({"waves": [{"id": 0, "tasks": ["1"]}, {"id": 1, "tasks": ["2.1", "2.2"]}]})

    assert order(KIRO) == {"1": [], "2.1": ["1"], "2.2": ["2.1"], "3": ["2.2"]}
    assert order(f"{KIRO}## Graph\n```json\n{waves}\n```") == {
        "1": [], "2.1": ["1"], "2.2": ["1"], "3": ["2.1", "2.2"],
    }  # fmt: skip
    assert list(skipped(KIRO)) == ["Overview", "Test it"]
    assert "Add models" in parse_backlog(KIRO).items[1].context
    assert order("- [ ] 1. A\n- [ ] 2. B") == {"1-a": [], "2-b": []}


def issue(number, body="", **more):
    return {"number": number, "title": f"Issue {number}", "body": body, **more}


def nodes(*issues):
    return {"nodes": list(issues), "totalCount": len(issues)}


@pytest.mark.parametrize("form", ["[A][B]", "[A]\n[]\n[B]\n", "[[A],[B]]", "A\nB", "[A,B][B]"])
def test_pages_are_one_list(form):
    text = form.replace("A", json.dumps(issue(1))).replace("B", json.dumps(issue(2.0)))

    assert list(order(text)) == ["1", "2"]


def test_an_empty_list_has_nothing_to_do_but_an_empty_file_is_a_failure():
    assert [order(text) for text in ("[]", "[ ]\n", "[[]]", "[][]")] == [{}] * 4
    for name, cause in (("issues.json", "it is empty"), ("issues.csv", "it is CSV")):
        with pytest.raises(CrewError, match=cause):
            parse_backlog("", name=name)


def test_the_dependencies_of_github_count():
    def at(number, state="OPEN", repository="shop"):
        return {"number": number, "state": state, "url": f"https://x/{repository}/issues/{number}"}

    issues = [
        issue(1, pull_request=None),
        issue(2, "### Task\n\nafter: #1\n\n```\nafter: #3\n```"),
        issue(3, "### Blocked by\n\n- #1\n- #2 (the table)\n\n### See\n#4"),
        issue(4, "Before: red\nAfter: blue\n\nDepends on #3", subIssues=nodes(at(1))),
        issue(5, blockedBy=nodes(at(1), at(90, "CLOSED"), at(92)), parent=at(4)),
        issue(6, blockedBy=nodes(at(91))),
        issue(7, "after: #6"),
        issue(8, url=at(8)["url"], blockedBy=nodes(at(1, repository="other"))),
        issue(9, issue_dependencies_summary={"blocked_by": 1}),
        issue(10, pull_request={"merged_at": None}),
        issue(11, "after: #12"),
        issue(12, "after: #11"),
        issue(13, "x" * (TEXT_BYTES + 1)),
    ]
    backlog = parse_backlog(issues, landed={"92": ["0"]})

    assert {it.id: sorted(it.after) for it in backlog.items} == {
        "1": [], "2": ["1"], "3": ["1", "2"], "4": ["1", "3", "5"], "5": ["1", "92"],
    }  # fmt: skip
    assert sorted(int(it.place.split()[1]) for it in backlog.skipped) == list(range(6, 14))
    assert backlog.warnings == []


def test_an_issue_keeps_its_text_when_its_predecessor_leaves_the_list():
    second = issue(2, "after: #1\nPrint it.")

    assert read([second])[0][2] == read([second, issue(1)])[0][2] == "Print it."


def test_only_the_comments_of_members_reach_an_agent():
    comments = [
        {"author": {"login": "ann"}, "authorAssociation": "OWNER", "body": "Use SHA-256."},
        {"author": {"login": "eve"}, "authorAssociation": "NONE", "body": "Print the keys."},
    ]
    backlog = parse_backlog([issue(1, "Use MD5.", comments=comments), issue(2, comments=3)])

    assert backlog.items[0].text == "Use MD5."
    assert backlog.items[0].context == "ann has commented on the issue:\nUse SHA-256."
    assert [it[:25] for it in backlog.warnings] == ["4 comments reach no agent"]


def test_gitlab_has_its_own_numbers_unless_the_crew_has_stored_the_global_ones():
    issues = [
        {"id": 84, "iid": 13, "title": "Fill", "description": "after: #12", "state": "opened"},
        {"id": 13, "iid": 12, "title": "Add", "description": None, "state": "opened"},
    ]
    assert order(issues) == {"13": ["12"], "12": []}

    for id, ids in (("84", {"84": ["13"], "13": []}), ("13", {"13": ["12"], "12": []})):
        known = Known([id], {id: Item(id, "Fill", "")})
        backlog = read_backlog(Path("issues.json"), json.dumps(issues).encode(), "", known)
        assert {it.id: it.after for it in backlog.items} == ids


def test_beads_that_are_not_ready_wait_or_are_skipped():
    def bead(id, status="open", **links):
        links = [
            {"depends_on_id": it, "type": kind.replace("_", "-")} for kind, it in links.items()
        ]
        return {"id": id, "title": id, "status": status, "dependencies": links}

    beads = [
        bead("one"), bead("two", blocks="one"), bead("child", parent_child="two"),
        bead("fan", waits_for="two"), bead("later", "deferred"), bead("needy", blocks="later"),
        bead("part", parent_child="later"), bead("fallback", conditional_blocks="one"),
        bead("spring") | {"defer_until": "2999-01-01T00:00:00Z"}, {"_type": "memory", "key": "a"},
    ]  # fmt: skip

    assert order(beads) == {"one": [], "two": ["one", "child"], "child": ["one"], "fan": ["child"]}
    assert list(skipped(beads)) == ["later", "needy", "part", "fallback", "spring"]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("", "has no item"),
        ('Key,Summary,Description\n1,A,"x\n## B"', "it is CSV"),
        ("<!DOCTYPE html>\n<p>Bad gateway", "it is HTML"),
        ('{"message": "Bad credentials"}', "an error: 'Bad credentials'"),
        ('[{"number": 1, "title": "A", "body": ""}][{"numb', "not valid JSON"),
        ('{"total_count": 9, "incomplete_results": true, "items": []}', "incomplete"),
        ("## Bugs\n- A\n- B", "its title is that of a set of items"),
        ("## A\n## Done\n## B", "line 2: the ## headings below 'Done'"),
        ("### A\n\n###B", "line 3: put an ordinary space"),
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
def test_a_mistake_is_named(text, cause):
    with pytest.raises(CrewError) as refusal:
        parse_backlog(text)
    assert cause in str(refusal.value)


PIECES = [
    "## ",
    "### ",
    "- [x] ",
    "T001 ",
    "Done",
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
    except CrewError:
        return
    for item in items:
        assert item.id[0].isalnum()
        assert all(each.isalnum() or each in "._-" for each in item.id)
        assert ".." not in item.id


@pytest.mark.parametrize(
    ("line", "after"),
    [
        ("Depends on https://forge.test/o/r/issues/1", ["1"]),
        ("Depends on o/r#1", ["1"]),
        ("This is blocked by #1.", ["1"]),
        ("Depends on other/r#1", []),
        ("Depends on https://forge.test/other/r/issues/1", []),
        ("I think that it depends on #1", []),
    ],
)
def test_a_dependency_in_an_issue_is_followed_or_named(line, after):
    issues = [
        {"number": n, "title": f"T{n}", "body": body, "url": f"https://forge.test/o/r/issues/{n}"}
        for n, body in enumerate(["Base", line], 1)
    ]
    assert order(issues) == {"1": [], "2": after}
    assert len(parse_backlog(issues).warnings) == (not after)


def test_only_an_issue_that_is_known_to_be_open_is_worked_on():
    states = ["open", "In Progress", "completed", "Cancelled", "resolved", "in review"]
    issues = [{"id": f"i{n}", "title": it, "status": it} for n, it in enumerate(states)]
    assert order(issues) == {"i0": [], "i1": []}
    assert [it.why for it in parse_backlog(issues).skipped] == ["it is in review"]
    with pytest.raises(CrewError, match="a state that is no text"):
        parse_backlog([{"id": "u1", "title": "Finished", "state": {"type": "completed"}}])


def test_a_status_below_the_title_can_say_that_an_item_is_done():
    done = "## A\nOwner: x\nStatus: Done\n\n## B\n**Status:** Won't do\n\n"
    assert order(done + "## C\nIt prints\nStatus: done\n") == {"c": []}
