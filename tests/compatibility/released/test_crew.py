"""A crew of an earlier release is killed in mid-run, and today's code finishes its backlog."""

import fcntl
import json
import os
import signal
from collections import Counter
from pathlib import Path
from typing import NamedTuple

import pytest

from mesh.storage.version_file import read_version
from protocols.versions import NEWEST_VERSION
from tests.support.crews.project import MESH, NO_BUGS, Project, until
from tests.support.releases.release import EIGHTH, NINTH, TENTH, since

pytestmark = [pytest.mark.slow, pytest.mark.processes]
USD, RESERVE = 0.5, 2
TITLES = ("Landed", "Protected", "Tested", "Working", "Unbegun")


class Backlog(NamedTuple):
    """A list with an item for each title, and the files with which its first is asked for again."""

    file: str
    ids: list
    files: dict
    again: dict
    settings: dict


def issues(**first):
    rows = [
        {"number": number, "title": title, "body": "after: #4" if number == 5 else f"Do {number}."}
        | {"stateReason": ""}
        for number, title in enumerate(TITLES, 1)
    ]
    return {"tracker": json.dumps([rows[0] | first, *rows[1:]])}


HEADINGS = "".join(f"## {title}\n\n" for title in TITLES) + "after: working\n"
TASKS = "".join(f"- [ ] T00{n} {'[P] ' * (n < 5)}{title}\n" for n, title in enumerate(TITLES, 1))
PLAN, NEXT_PLAN = "specs/001-billing/tasks.md", "specs/002-search/tasks.md"
BACKLOGS = {
    "Markdown": Backlog(
        "backlog.md", [title.lower() for title in TITLES], {"backlog.md": HEADINGS},
        {"backlog.md": f"{HEADINGS}\n# Done\n\n## Landed\n"}, {},
    ),
    "Spec Kit": Backlog(
        PLAN, [f"T00{n}" for n in range(1, 6)], {PLAN: TASKS},
        {NEXT_PLAN: "- [ ] T001 Landed\n"}, {},
    ),
    "tracker": Backlog(
        "issues.json", [*"12345"], issues(), issues(stateReason="REOPENED"),
        {"refresh": "cat tracker > issues.json"},
    ),
}  # fmt: skip
CASES = [
    pytest.param(release, BACKLOGS[name], is_killed, id=f"{release.commit}-{name}-{how}")
    for first, name, is_killed, how in [
        (EIGHTH, "Markdown", True, "with its peer"),
        (EIGHTH, "Markdown", False, "alone"),
        (NINTH, "Spec Kit", True, "with its peer"),
        (NINTH, "tracker", False, "alone"),
    ]
    for release in since(first)
]


def held(item, mark):
    """Return a shell line that holds up an item until the test lets it go on."""
    waits = f'touch "$NOTES/{mark}"; until [ -e "$NOTES/{mark}.over" ]; do sleep 0.1; done'
    return f'[ "$MESH_ITEM" != {item} ] || {{ {waits}; }}'


def await_end(peer):
    with open(peer / "lock") as lock:
        fcntl.flock(lock, fcntl.LOCK_SH)


@pytest.mark.parametrize(("release", "backlog", "is_peer_killed"), CASES)
def test_nothing_lands_twice_or_is_paid_for_twice(release, backlog, is_peer_killed, tmp_path):
    landed, protected, tested, working, _ = ids = backlog.ids
    is_named_by_path = backlog.file == PLAN and release in since(TENTH)
    name = "specs-001-billing-tasks" if is_named_by_path else Path(backlog.file).stem
    branch = f"crew/{name}"
    script = f"""cat > /dev/null; echo "$MESH_ITEM" >> "$MESH_ITEM.txt"
        [ "$MESH_ITEM" != {protected} ] || touch crew.toml
        {held(tested, "coding")}; {held(working, "working")}
        echo '{{"said": "Done.", "usd": {USD}}}'"""

    def start(file=backlog.file):
        return shop.start("run", file, "--json")

    def trailers():
        found = shop.git("log", "--format=%(trailers:key=Mesh-Item,valueonly)", branch).split()
        return sorted(it.removeprefix(f"{name}/") for it in found)

    def coded():
        return Counter(item for agent, item in shop.attempts if agent == "ann")

    with Project(tmp_path) as shop:
        coder = {"command": script, "result": "said", "cost": "usd", "reserve": RESERVE, "slots": 3}
        agents = {"ann": coder, "bob": {"command": "echo APPROVE", "slots": 0}}
        settings = backlog.settings | {
            "test": f"{held(tested, 'testing')}; {NO_BUGS}",
            "reviewers": "bob",
            "publish": 'echo "$MESH_ITEM" >> "$NOTES/published"',
        }
        no_base = {} if release == EIGHTH else {"base": ""}  # Later crews follow one by default.
        shop.configure(agents, **settings, **no_base)
        shop.write(backlog.files)

        shop.command = (release.installed(), "-m", "mesh.cli")
        run = start()
        run.until(landed, "landed")
        run.until(protected, "needs-person", "protected")
        until((shop.notes / "published").exists, "the landing to be published")
        (shop.notes / "coding.over").touch()
        until(lambda: (shop.notes / "testing").exists(), "a test")
        until(lambda: (shop.notes / "working").exists(), "an attempt")
        before, tip = shop.show(), shop.git("rev-parse", branch)
        (peer,) = Path(shop.env["XDG_STATE_HOME"]).glob("**/peers/peer-1")
        if is_peer_killed:
            os.kill(int((peer / "pid").read_text().split()[0]), signal.SIGKILL)
        run.process.kill()
        await_end(peer)
        assert (trailers(), read_version(peer)) == ([landed], release.mesh_version)
        assert before["bill"]["usd"] == 3 * USD

        shop.command = MESH
        pushed = shop.commit("Go on", {"newer": "x"})
        for mark in ("testing", "working"):
            (shop.notes / f"{mark}.over").touch()
        run = start().ends(1)
        assert (run.events[0]["branch"], run.events[0]["landed"]) == (branch, 1)
        assert "protected" in run.items[protected]["note"]
        assert "lacks 1 commit of your HEAD" in run.stderr
        assert read_version(peer) == NEWEST_VERSION
        assert f"+{protected}" in shop.show(protected)["diff"]
        shop.revise(protected, "--accept")
        end = start().ends().events[-1]

        assert trailers() == sorted(ids)
        assert sorted((shop.notes / "published").read_text().split()) == sorted(ids)
        assert shop.git("merge-base", tip, branch) == tip
        assert shop.failing_commits(branch=branch) == []
        assert coded() == Counter([*ids, working])
        assert max(Counter(it for agent, it in shop.attempts if agent == "bob").values()) == 1
        # The interrupted attempt is charged its reservation, and the next goes on from its work.
        assert end["bill"]["usd"] == len(ids) * USD + RESERVE
        assert shop.git("show", f"{branch}:{working}.txt").split() == [working] * 2

        assert pushed not in shop.git("rev-list", branch)
        shop.configure(agents, **settings, base="main")
        assert start().ends().events[-1]["bill"] == end["bill"]
        assert shop.git("rev-parse", f"{branch}^2") == pushed

        # What the earlier release has landed does not count for a new request.
        shop.git("merge", "-q", "--no-edit", tip)
        shop.write(backlog.again)
        start(NEXT_PLAN if NEXT_PLAN in backlog.again else backlog.file).ends()
        assert coded() == Counter([*ids, working, landed])
