"""A crew of the last release is killed in mid-run, and today's code finishes its backlog."""

import fcntl
import os
import signal
from collections import Counter
from pathlib import Path

import pytest

from mesh.storage.version_file import read_version
from protocols.versions import NEWEST_VERSION
from tests.support.crews.project import MESH, NO_BUGS, Project, until
from tests.support.releases.release import EIGHTH, since

pytestmark = [pytest.mark.slow, pytest.mark.processes]
USD, RESERVE = 0.5, 2
ITEMS = ("landed", "protected", "tested", "working", "unbegun")


def held(item, mark):
    """Return a shell line that holds up an item until the test lets it go on."""
    waits = f'touch "$NOTES/{mark}"; until [ -e "$NOTES/{mark}.over" ]; do sleep 0.1; done'
    return f'[ "$MESH_ITEM" != {item} ] || {{ {waits}; }}'


CODER = f"""cat > /dev/null; echo "$MESH_ITEM" >> "$MESH_ITEM.txt"
[ "$MESH_ITEM" != protected ] || touch crew.toml
{held("tested", "coding")}; {held("working", "working")}
echo '{{"said": "Done.", "usd": {USD}}}'"""


def await_end(peer):
    with open(peer / "lock") as lock:
        fcntl.flock(lock, fcntl.LOCK_SH)


@pytest.mark.parametrize("is_peer_killed", [True, False], ids=["with its peer", "alone"])
@pytest.mark.parametrize("release", since(EIGHTH), ids=lambda release: release.commit)
def test_nothing_lands_twice_or_is_paid_for_twice(release, is_peer_killed, tmp_path):
    with Project(tmp_path) as shop:
        coder = {"command": CODER, "result": "said", "cost": "usd", "reserve": RESERVE, "slots": 3}
        agents = {"ann": coder, "bob": {"command": "echo APPROVE", "slots": 0}}
        publish = 'echo "$MESH_ITEM" >> "$NOTES/published"'
        test = f"{held('tested', 'testing')}; {NO_BUGS}"
        no_base = {} if release == EIGHTH else {"base": ""}  # Later crews follow one by default.
        shop.configure(agents, test=test, reviewers="bob", publish=publish, **no_base)
        shop.backlog("Landed", "Protected", "Tested", "Working", "Unbegun\nafter: working")

        shop.command = (release.installed(), "-m", "mesh.cli")
        run = shop.run()
        run.until("landed", "landed")
        run.until("protected", "needs-person", "protected")
        until((shop.notes / "published").exists, "the landing to be published")
        (shop.notes / "coding.over").touch()
        until(lambda: (shop.notes / "testing").exists(), "a test")
        until(lambda: (shop.notes / "working").exists(), "an attempt")
        before, tip = shop.show(), shop.git("rev-parse", "crew/backlog")
        (peer,) = Path(shop.env["XDG_STATE_HOME"]).glob("**/peers/peer-1")
        if is_peer_killed:
            os.kill(int((peer / "pid").read_text().split()[0]), signal.SIGKILL)
        run.process.kill()
        await_end(peer)
        assert (shop.landed(), read_version(peer)) == (["landed"], release.mesh_version)
        assert before["bill"]["usd"] == 3 * USD

        shop.command = MESH
        pushed = shop.commit("Go on", {"newer": "x"})
        for mark in ("testing", "working"):
            (shop.notes / f"{mark}.over").touch()
        run = shop.run().ends(1)
        assert "protected" in run.items["protected"]["note"]
        assert "lacks 1 commit of your HEAD" in run.stderr
        assert read_version(peer) == NEWEST_VERSION
        assert "+protected" in shop.show("protected")["diff"]
        shop.revise("protected", "--accept")
        end = shop.run().ends().events[-1]

        assert sorted(shop.landed()) == sorted(ITEMS)
        assert sorted((shop.notes / "published").read_text().split()) == sorted(ITEMS)
        assert shop.git("merge-base", tip, "crew/backlog") == tip
        assert shop.failing_commits() == []
        coded = Counter(item for agent, item in shop.attempts if agent == "ann")
        assert coded == Counter([*ITEMS, "working"])
        assert max(Counter(it for agent, it in shop.attempts if agent == "bob").values()) == 1
        # The interrupted attempt is charged its reservation, and the next goes on from its work.
        assert end["bill"]["usd"] == len(ITEMS) * USD + RESERVE
        assert shop.git("show", "crew/backlog:working.txt").split() == ["working"] * 2

        assert pushed not in shop.git("rev-list", "crew/backlog")
        shop.configure(agents, test=test, reviewers="bob", publish=publish, base="main")
        assert shop.run().ends().events[-1]["bill"] == end["bill"]
        assert shop.git("rev-parse", "crew/backlog^2") == pushed
