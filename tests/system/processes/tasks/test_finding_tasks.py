"""`mesh tasks` finds tasks by their tags and other filters, a page at a time."""

import re

import pytest

from tests.support.processes.rig import LocalMesh


def test_tagged_tasks_are_found_page_by_page(probes: LocalMesh) -> None:
    first = probes.cli("submit", "echo", "text=a", "--tag", "ticket=T=7", "--key", "k-1").row
    second = probes.cli("call", "echo", "text=b", "--tag", "ticket=T=7", "--tag", "vip=").row
    probes.cli("submit", "echo", "text=c", "--tag", "ticket=T-8")
    assert (first["key"], first["tags"]) == ("k-1", {"ticket": "T=7"})

    def found(*words: str) -> list[str]:
        return [row["task"] for row in probes.cli("tasks", *words).rows]

    wanted = ("--tag", "ticket=T=7", "--since", "1h", "--skill", "echo", "--limit", "1")
    page = probes.cli("tasks", *wanted)
    assert [row["task"] for row in page.rows] == [second["task"]]
    (cursor,) = re.findall(r"--before (\S+)`", page.err)
    last = probes.cli("tasks", *wanted, "--before", cursor)
    assert ([row["task"] for row in last.rows], last.err) == ([first["task"]], "")
    assert found(*wanted, "--all") == [second["task"], first["task"]]
    assert found("--key", "k-1") == found("--text", "K-1", "--tag", "ticket=T=7") == [first["task"]]
    assert found("--until", "1h") == found("--principal", "nobody") == []


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (("tasks", "--tag", "ticket"), "is not NAME=VALUE"),
        (("tasks", "--since", "yesterday"), "is not a time"),
        (("tasks", "--before", "7"), "is not a cursor"),
        (("submit", "echo", "--tag", "a=1", "--tag", "a=2"), "given twice"),
        (("submit", "echo", "--tag", "a=" + "x" * 257), "at most 256"),
    ],
)
def test_a_wrong_filter_or_tag_is_a_usage_error(
    probes: LocalMesh, words: tuple[str, ...], text: str
) -> None:
    assert text in probes.cli(*words, expect=2).err
