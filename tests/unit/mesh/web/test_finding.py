"""The list of runs reads a bounded number of tasks, and passes over those of voters."""

import asyncio

import pytest

from mesh.web.finding import FURTHER_PAGE, PAGE, REQUESTS_LIMIT, find_page, tags_typed

ALL = {"roots": True, "principal": "", "before": None}


def stored(kinds):
    """Tasks from the newest on; "v" stands for a voter's."""
    voter = {"principal": "ballot", "key": "ballot/1/me"}
    return [
        {"task": "t", "accepted_ns": -number, "principal": None, "key": None}
        | (voter if kind == "v" else {})
        for number, kind in enumerate(kinds, 1)
    ]


def found(tasks, searched=None, **only):
    """Returns a page, and how many requests it took. The mesh gives up after `searched` tasks."""
    requests = []

    async def ask(limit, selection):
        requests.append(limit)
        rest = tasks[-selection["before"][0] :] if selection["before"] else tasks
        page = rest[: searched or limit]
        following = [page[-1]["accepted_ns"], "t"] if len(rest) > len(page) else None
        return {"tasks": page, "next": following, "unsearched_before": searched and following}

    return asyncio.run(find_page(ask, ALL | only)), len(requests)


def test_pages_are_filled_past_the_tasks_of_voters_and_leave_no_gap():
    tasks = stored("rvvv" * 2 * PAGE)
    first, _ = found(tasks)
    second, _ = found(tasks, before=first.following)
    assert (len(first.tasks), second.following) == (PAGE, None)
    assert first.tasks + second.tasks == tasks[::4]


@pytest.mark.parametrize("only", [{"roots": False}, {"principal": "ballot"}])
def test_the_tasks_of_voters_are_listed_on_request(only):
    assert len(found(stored("vv"), **only)[0].tasks) == 2


def test_a_long_row_of_votes_ends_the_page_early():
    tasks = stored("v" * REQUESTS_LIMIT * FURTHER_PAGE + "r")
    page, requests = found(tasks)
    assert (page.tasks, page.is_cut_short, requests) == ([], True, REQUESTS_LIMIT)
    assert found(tasks, before=page.following)[0].tasks == tasks[-1:]


def test_a_search_that_the_mesh_has_cut_short_is_not_continued_unasked():
    page, requests = found(stored("r" * 9), searched=3)
    assert (len(page.tasks), page.following, page.is_cut_short, requests) == (3, (-3, "t"), True, 1)


def test_tags_are_pairs_between_commas():
    assert tags_typed(" a=b=c, d = ,") == [("a", "b=c"), ("d", "")]
    with pytest.raises(ValueError, match="name=value"):
        tags_typed("a=b, c")
