"""Real peers show their agents, and refuse a file that exceeds their limits."""

from protocols.gossip.messages import RECORD_SKILLS_LIMIT
from protocols.reactions.reactions import REACTIONS_LIMIT
from protocols.signals import LABELS_LIMIT
from tests.support.processes.rig import local_mesh, until

PRICED = """
from mesh import Agent, Bid, Context

agent = Agent({name!r})

@agent.skill
async def answer(ctx: Context) -> str:
    await ctx.board.put("answers/1", 1)
    return agent.name

@agent.bid
def bid(offer) -> Bid:
    return Bid(cost={cost})
"""
CLERKS = """
from mesh import Agent

for number in range({count}):
    globals()[f"clerk_{{number}}"] = clerk = Agent(f"clerk-{{number}}", labels={labels})
    clerk.skill(name=f"s{{number}}")(lambda: "done")
del clerk
"""
WATCHERS = """
from mesh import Agent

agent = Agent("watcher")
for number in range({count}):
    def watch(key: str) -> None: ...
    watch.__name__ = f"watch_{{number}}"
    for each in range(16):
        watch = agent.on(f"in/{{each}}/", name=f"r{{number}}-{{each}}")(watch)
"""


def written(path, text, **values):
    path.write_text(text.format(**values))
    return str(path)


def test_agents_that_share_a_peer_are_told_apart(tmp_path):
    count = RECORD_SKILLS_LIMIT + 1
    files = [
        written(tmp_path / "cheap.py", PRICED, name="cheap", cost=1),
        written(tmp_path / "dear.py", PRICED, name="dear", cost=50),
        written(tmp_path / "clerks.py", CLERKS, count=count, labels="[]"),
    ]
    with local_mesh(tmp_path, 2, [f"{file}@peer-2" for file in files]) as mesh:
        assert mesh.cli("call", f"s{count - 1}").row["result"] == "done"
        winner = mesh.cli("call", "answer", "--key", "one", "--max-cost", "2").row["result"]
        until(lambda: mesh.cli("agents", "answer").rows[0]["wins"], "the record")
        rows = mesh.cli("agents", "answer").rows
        shown = [(row["agent"], row["hosts"], row["wins"]) for row in rows]
        assert shown == [("cheap", ["peer-2"], 1), ("dear", ["peer-2"], 0)]
        assert mesh.cli("board", "author", "answers/1").row["agent"] == winner == "cheap"
        assert "no agent has the skill" in mesh.cli("agents", "zebra", expect=1).err


def test_a_file_beyond_a_limit_fails_to_load_with_the_reason(tmp_path):
    file = written(tmp_path / "many.py", CLERKS, count=LABELS_LIMIT + 1, labels="[str(number)]")
    with local_mesh(tmp_path, 1, []) as mesh:
        mesh.cli("down")
        refused = mesh.cli("up", "-n", "1", "--agents", file, "--detach", expect=2)
        assert f"labels, and its limit is {LABELS_LIMIT}" in refused.err


def test_a_file_with_more_reactions_than_a_mesh_can_have_fails_to_load(tmp_path):
    file = written(tmp_path / "many.py", WATCHERS, count=REACTIONS_LIMIT // 16 + 1)
    with local_mesh(tmp_path, 1, []) as mesh:
        mesh.cli("down")
        refused = mesh.cli("up", "-n", "1", "--agents", file, "--detach", expect=2)
        assert f"reactions, and its limit is {REACTIONS_LIMIT}" in refused.err
