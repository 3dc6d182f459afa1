"""What a tracker's list leaves out, or has too much of, never becomes work."""

import json
from pathlib import Path

import pytest

from mesh.crew.backlog.drafts import Known
from mesh.crew.backlog.reading import read_backlog
from mesh.crew.errors import CrewError

API = "https://api.forge.test/repos/team/shop/issues"


def read(*pages, **known):
    text = "\n".join(map(json.dumps, pages))
    return read_backlog(Path("issues.json"), text.encode(), "", Known(**known))


def order(*pages, **known):
    return {it.id: it.after for it in read(*pages, **known).items}


def issue(number, **more):
    return {"number": number, "title": f"T{number}", "body": "", "url": f"{API}/{number}", **more}


def bead(id, blocker="", **more):
    links = [{"issue_id": id, "depends_on_id": blocker, "type": "blocks"}] * bool(blocker)
    return {"id": id, "title": id, "status": "open", "dependencies": links, **more}


@pytest.mark.parametrize(
    ("total", "completed", "after"), [(1, 0, ["2"]), (3, 2, ["2"]), (2, 0, None)]
)
def test_a_parent_in_githubs_api_waits_for_all_its_open_sub_issues(total, completed, after):
    parent = issue(1, sub_issues_summary={"total": total, "completed": completed})
    child = issue(2, parent_issue_url=f"{API}/1")
    stranger = issue(3, parent_issue_url=f"{API.replace('shop', 'other')}/1")

    assert order([parent, child, stranger]).get("1") == after


def test_a_named_sub_issue_does_not_stand_in_for_a_blocker_that_is_only_counted():
    parent = issue(1, subIssues=[issue(2)], issue_dependencies_summary={"blocked_by": 1})

    assert order([parent, issue(2)]) == {"2": []}


def test_an_issue_of_gitlab_comes_after_a_task_of_its_project():
    def at(iid, kind):
        url = f"https://forge.test/team/shop/-/{kind}/{iid}"
        return {"iid": iid, "title": f"T{iid}", "state": "opened", "web_url": url}

    task = at(2, "work_items")
    blocked = at(1, "issues") | {"links": [task | {"link_type": "is_blocked_by"}]}

    assert order([blocked, task]) == {"1": ["2"], "2": []}


@pytest.mark.parametrize("count", [30, 1000])
def test_a_list_of_a_trackers_length_is_whole_only_if_an_empty_page_follows(count):
    page = [issue(number) for number in range(count + 1, 1, -1)]
    cut, whole = read(page, listed=["1"]), read(page, [], listed=["1"])

    assert (cut.unlisted, len(cut.warnings)) == ({"1"}, 1)
    assert (whole.unlisted, whole.warnings) == (set(), [])


def test_a_plain_reply_of_gitea_is_refused_if_its_issues_share_no_label():
    def labelled(number, *names, **more):
        return issue(number, original_author_id=0, labels=[{"name": it} for it in names], **more)

    assert list(order([labelled(1, "ready"), labelled(2, "bug", "ready")])) == ["1", "2"]
    assert list(order([labelled(1, dependencies=[])])) == ["1"]
    for others in ([], ["bug"]):
        with pytest.raises(CrewError, match="no label in common"):
            read([labelled(1, "ready"), labelled(2, *others)])


@pytest.mark.parametrize(
    ("blocker", "known", "after"),
    [
        ([], {}, None),
        ([bead("gate", issue_type="gate")], {}, None),
        ([bead("gate", issue_type="gate", status="closed")], {}, []),
        ([], {"landed": {"gate": ["0"]}}, ["gate"]),
    ],
)
def test_a_bead_waits_for_a_blocker_that_is_not_known_to_be_done(blocker, known, after):
    backlog = read([bead("drop", "gate"), *blocker], **known)

    assert {it.id: it.after for it in backlog.items}.get("drop") == after
    assert any("`bd export`" in it.why for it in backlog.skipped) == (not blocker and not known)


def test_milestones_and_pinned_beads_are_no_work():
    beads = [bead("a"), bead("b", issue_type="milestone"), bead("c", pinned=True)]

    assert order(beads) == {"a": []}


def test_the_envelope_of_beads_is_opened_unless_it_reports_a_cut_or_an_error():
    whole = {"schema_version": 1, "data": [bead("a")]}

    assert (order(whole), order(whole | {"data": []})) == ({"a": []}, {})
    with pytest.raises(CrewError, match="incomplete"):
        read(whole | {"pagination": {"returned": 1, "truncated": True}})
    with pytest.raises(CrewError, match="an error: 'no database'"):
        read(whole | {"data": {"error": "no database"}})


def test_an_open_issue_that_is_skipped_is_undone_unless_its_tracker_sets_it_aside():
    beads = [
        bead("later", status="deferred"), bead("gate", issue_type="gate"), bead("gated", "gate"),
        bead("hen", "egg"), bead("egg", "hen"), bead("done", "gate", status="closed"), bead("free"),
    ]  # fmt: skip

    assert [it.title for it in read(beads).undone] == ["gated", "hen", "egg"]


@pytest.mark.parametrize(
    ("row", "signs"),
    [
        ({"stateReason": "REOPENED", "updatedAt": "1970-01-01T00:01:00Z"}, (True, 60)),
        ({"state_reason": None, "updated_at": "1970-01-01T01:01:00.500+01:00"}, (False, 60.5)),
        ({"state": "reopened"}, (True, 0)),
        ({"updated_at": "yesterday"}, (None, 0)),
    ],
)
def test_a_row_may_say_whether_its_issue_was_reopened_and_when_it_has_changed(row, signs):
    assert read([issue(1, **row)]).signs["1"][1:] == signs
