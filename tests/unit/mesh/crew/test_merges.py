"""Conflicts without markers, and merges of the base, from a start to a commit, with real git."""

import hashlib
import subprocess
from types import SimpleNamespace

import msgspec
import pytest

from mesh import BlobRef
from mesh.crew.branches import open_base, open_branch
from mesh.crew.conflicts import FOLDER
from mesh.crew.host import Host
from mesh.crew.landing.proposals import Proposer
from mesh.crew.landing.queue import Build
from mesh.crew.records import (
    BASE,
    Change,
    Followed,
    Item,
    Merging,
    Order,
    Progress,
    Queued,
    Report,
    Returned,
    Snapshot,
)
from mesh.crew.repository import Repository
from mesh.crew.settings import Settings
from mesh.crew.stages import worked
from mesh.crew.working.attempts import Assignment
from mesh.crew.working.intake import snapshot_of, take_work
from mesh.crew.working.starts import start_of
from mesh.external_programs.clones import Clones
from mesh.external_programs.git import NoPatch, unchecked

A = Item("a", "A", "Make tea.")
MERGES = "git merge origin/main"
BOTH = "echo both > README"


def sh(shop, folder, line):
    identity = {
        f"GIT_{it}_{key}": "a" for it in ("AUTHOR", "COMMITTER") for key in ("NAME", "EMAIL")
    }
    env = shop.env | identity | {"GIT_EDITOR": ":"}
    subprocess.run(["sh", "-c", line], cwd=folder, env=env, check=True, capture_output=True)


class Crew:
    """One item of a crew whose branch is `crew`, with a blackboard in memory."""

    def __init__(self, shop, item=A, **settings):
        self.shop, self.item, self.orders, self.followed = shop, item, [], Followed()
        self.blobs, self.git = {}, Repository(shop.top)
        board = SimpleNamespace(
            client=SimpleNamespace(blobs=SimpleNamespace(get=self.read)), header=lambda: None,
            item=lambda _: item, orders=lambda _: self.orders, followed=lambda: self.followed,
            put_blob=self.store, note_blob=lambda *_: None,
        )  # fmt: skip
        settings = Settings(backlog="backlog", branch="crew", **settings)
        self.branch = open_branch(self.git, settings)
        self.branch.base = open_base(self.git, "", "main")
        self.host = Host(settings, self.git, self.branch, board, dict)
        self.clones, self.progress = Clones(shop.top, "work"), Progress(item.id)

    def read(self, ref):
        return self.blobs[ref["blob"] if isinstance(ref, dict) else ref.blob]

    def store(self, _, data):
        self.blobs[name := hashlib.sha256(data).hexdigest()] = data
        return BlobRef(name)

    def start(self):
        self.branch.refresh()
        change = self.progress.change
        start, merged = start_of(
            self.host, self.item, change and change.snapshot, self.progress.tree
        )
        self.progress.has_markers |= bool(merged.conflicts)
        return start

    def attempt(self, line, claims=None):
        """Run a shell line as an agent that says it is done, on a machine that may lie."""
        start = self.start()
        clone = self.clones.add("a", Repository(self.shop.top).commit_of(start, self.read))
        sh(self.shop, clone.path, line)
        change, pulled = clone.change(), clone.builds_on(start.bases, unchecked)
        clone.remove()
        patch = self.store("", change.patch) if change.patch else None
        report = Report("done", pulled=pulled if claims is None else claims)
        returned = Returned("ann", change.base, "", patch, [], change.warnings, report)
        work = take_work(self.host, Assignment(self.item.id, "", "", "", start), returned, "+", "t")
        worked(self.progress, work)
        return work

    @property
    def seen(self):
        """The paths that checks and reviewers see."""
        rebuilt = Repository(self.shop.top).tree_of(self.progress.change.snapshot, self.read)
        return [*self.git.changes(*rebuilt)]

    def build(self):
        self.branch.refresh()
        self.progress.revision = self.host.read_facts(self.item.id).revision
        proposer = Proposer(self.host)
        proposal, tip = (
            proposer.read(self.progress, Queued("", "land", 0)),
            proposer.tip(self.item)[0],
        )
        return proposer.build(proposal, Build(self.item.id, tip, tip))

    def accept(self):
        self.orders.append(Order(self.item.text_digest, "me", tree=self.progress.tree, time=2))


@pytest.fixture(autouse=True)
def _own_clones(shop, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", shop.env["XDG_STATE_HOME"])


def commit(shop, branch, line):
    """Add to a branch what a shell line does, and let clones know the base as origin/main."""
    shop.git("checkout", "-qB", branch, *[branch] * bool(shop.git("branch", "--list", branch)))
    sh(shop, shop.top, f"{line}\ngit add . && git commit -qm Edit")
    shop.git("update-ref", "refs/remotes/origin/main", "main")
    return shop.git("rev-parse", "HEAD")


def submodule(digit):
    return f"mkdir -p module; git update-index --add --cacheinfo 160000,{digit * 40},module"


def side(name, digit):
    return f"""printf '\\0{name}' > binary; echo {name} > lock; ln -sf {name} link
    echo {name} > README; git mv renamed renamed-{name}; echo same > mode; {submodule(digit)}"""


@pytest.fixture
def sides(shop):
    """The first commit, and two that conflict in each way. Only README can have markers."""
    first = commit(
        shop, "main",
        f"""printf '\\0' > binary; echo 'lock -merge' > .gitattributes; ln -s first link
        for name in lock renamed dropped kept kind; do seq 9 | sed s/^/$name/ > $name; done
        {submodule("1")}""",
    )  # fmt: skip
    shop.git("branch", "crew")
    theirs = """chmod +x mode; rm dropped; echo more >> kept; ln -sf x kind; echo file > place"""
    ours = """echo more >> dropped; rm kept; echo more >> kind; mkdir place; echo x > place/x"""
    return (
        first,
        commit(shop, "crew", f"{side('ours', '2')}; {ours}"),
        commit(shop, "main", f"{side('theirs', '3')}; {theirs}"),
    )


@pytest.mark.parametrize("is_base", [False, True])
def test_each_conflict_without_markers_stays_open_until_an_agent_decides_it(shop, sides, is_base):
    first, _, theirs = sides
    crew = Crew(shop, Item(BASE, "Merge", "", merge=Merging("main", theirs)) if is_base else A)
    if not is_base:
        tree = crew.git.resolve(theirs, "tree")
        crew.progress.change = Change(snapshot_of(crew.host, "a", "", [first], tree, []), tree)

    marked = crew.attempt(BOTH).marked

    noted = {it.split("/")[1].split("~")[0].removesuffix(".conflict") for it in marked if "/" in it}
    assert noted == {
        "binary", "lock", "link", "module", "mode", "dropped", "kept", "kind", "place",
        "renamed-ours", "renamed-theirs",
    }  # fmt: skip
    assert crew.progress.needs_work
    crew.accept()
    assert FOLDER in crew.build().note
    crew.orders.clear()
    commit(shop, "crew", "echo x > newer")
    marked = crew.attempt(
        f"cp -P --remove-destination {FOLDER}/l??? {FOLDER}/binary .; rm -r {FOLDER}"
    ).marked
    assert [it.partition("~")[0] for it in marked] == ["kind", "place"]
    assert not crew.attempt("rm *~*").marked
    built = crew.build().commit
    assert [shop.git("show", f"{built}:{it}") for it in ("binary", "link", "lock", "newer")] == [
        "\0theirs", "theirs", "theirs", "x",
    ]  # fmt: skip
    assert shop.git("rev-parse", f"{built}^@").split()[1:] == [theirs] * is_base


def test_an_agent_may_keep_gits_choice_in_the_base_but_a_person_sees_a_protected_one(shop):
    commit(shop, "crew", "printf '\\0ours' > logo")
    theirs = commit(shop, "main", "printf '\\0theirs' > logo")
    item = Item(BASE, "Merge", "", merge=Merging("main", theirs))
    crew, guarded = Crew(shop, item), Crew(shop, item, protected=["/logo"])

    work = crew.attempt(f"rm -r {FOLDER}")

    assert (crew.seen, work.warnings[-1]) == ([], "it keeps git's choice in the conflict in logo")
    assert shop.git("rev-parse", f"{crew.build().commit}^2") == theirs
    guarded.progress = crew.progress
    assert guarded.build().note == "it changes protected files: logo"


@pytest.fixture
def revised(shop):
    """An item with a branch of its own, which conflicts with the base, and with an instruction."""
    shop.git("branch", "crew")
    commit(shop, "crew-a", "echo ours > README")
    commit(shop, "main", "echo theirs > README; echo 9 > hours; echo x > crew.toml")
    crew = Crew(shop, separate=True)
    crew.orders.append(Order(A.text_digest, "me", "Bring it up to date.", time=1, id="01"))
    return crew


@pytest.mark.parametrize(
    "line",
    [
        f"{MERGES}; {BOTH}; git commit -am Merge",
        f"{MERGES}; {BOTH}",
        f"git rebase origin/main; {BOTH}; git add .; git rebase --continue",
        f"git reset --hard origin/main; {BOTH}",
    ],
)
def test_an_agents_merge_or_rebase_lands_as_a_merge_and_only_its_own_edits_are_judged(
    shop, revised, line
):
    work = revised.attempt(line)

    assert (revised.seen, revised.progress.needs_work, len(work.warnings)) == (["README"], False, 1)
    built = revised.build().commit
    assert shop.git("rev-parse", f"{built}^@") == shop.git("rev-parse", "crew-a", "main")
    assert shop.git("diff", "--name-only", f"main...{built}") == "README"


def test_a_merge_outlasts_further_attempts_and_a_moving_branch_until_an_agent_undoes_it(
    shop, revised
):
    assert revised.attempt(f"{MERGES}; true").marked == ["README"]
    assert revised.progress.needs_work
    commit(shop, "crew-a", "echo x > newer")
    revised.attempt(f"{BOTH}; echo x > own")
    assert revised.seen == ["README", "own"]
    built = revised.build().commit
    assert shop.git("rev-parse", f"{built}^@") == shop.git("rev-parse", "crew-a", "main")

    revised.attempt(f"git reset --hard {shop.git('rev-parse', 'crew-a')}; echo x > other")

    assert (revised.seen, revised.progress.change.snapshot.sides("a")[0]) == (["other"], "")


def test_a_merge_that_was_saved_is_continued_as_one_or_aborted(shop, revised):
    clone = revised.clones.add("a", "crew-a")
    sh(shop, clone.path, f"{MERGES}; {BOTH}")
    clone.discard()
    clone = revised.clones.add("b", "crew-a")

    clone.restore(shop.git("for-each-ref", "--format=%(refname)", "refs/mesh/unsaved"), unchecked)

    assert {*clone.builds_on([], unchecked)} == {*shop.git("rev-parse", "crew-a", "main").split()}
    sh(shop, clone.path, "git reset --hard")
    assert clone.builds_on([], unchecked) == [shop.git("rev-parse", "crew-a")]
    clone.remove()


def test_only_the_bases_commits_are_merged_and_what_a_machine_leaves_out_is_seen(shop, revised):
    main, other = shop.git("rev-parse", "main"), commit(shop, "other", "echo x > stranger")

    revised.attempt(f"git merge {other}; {BOTH}", [other, "1" * 40])
    assert (revised.seen, revised.progress.change.snapshot.bases[0]) == (
        ["README", "stranger"],
        main,
    )

    revised.progress = Progress("a")
    revised.attempt("echo x > own")
    revised.accept()
    with pytest.raises(NoPatch, match="has accepted"):
        revised.attempt("true", [main])
    revised.orders.pop()
    revised.progress.verdict = "approved"
    revised.attempt("true", [main])
    assert (revised.seen, revised.progress.verdict) == (["README", "crew.toml", "hours", "own"], "")
    assert revised.build().note == "it changes protected files: crew.toml"


def test_a_clean_merge_is_a_commit_of_its_own_and_none_once_the_branch_has_the_base(shop):
    shop.git("branch", "crew")
    main, crew = commit(shop, "main", "echo x > undone"), Crew(shop)
    assert crew.attempt(MERGES).change is None
    crew.attempt(f"{MERGES}; echo x > own")

    built = crew.build().commit

    assert shop.git("rev-parse", f"{built}^^2") == main
    assert shop.git("diff", "--name-only", f"{built}^", built) == "own"
    crew.followed = Followed("main", commit(shop, "dropped", "echo x > dropped"))
    assert "the base was rewritten" in crew.build().note
    shop.git("branch", "-f", "crew", newer := commit(shop, "main", "rm undone"))
    built = crew.build().commit
    assert shop.git("rev-parse", f"{built}^@") == newer
    assert shop.git("diff", "--name-only", newer, built) == "own"


def test_a_snapshot_that_merges_nothing_is_stored_as_certificates_have_named_it():
    assert msgspec.to_builtins(Snapshot(["a"])) == {"bases": ["a"], "patch": None, "contents": []}
