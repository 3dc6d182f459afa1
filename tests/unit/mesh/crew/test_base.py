"""Which commit of its base a crew merges, and what that merge brings, in real repositories."""

import random

import pytest

from mesh.crew.branches import adopted_base, open_base, open_branch, usual_base
from mesh.crew.commits import Landings, message
from mesh.crew.merging.following import View, follow
from mesh.crew.records import BASE, Followed, Item, Progress
from mesh.crew.repository import Repository
from mesh.crew.retries import LIMIT, Retries
from mesh.crew.settings import Settings


class History:
    """Makes commits from dictionaries of files."""

    def __init__(self, shop):
        self.git = Repository(shop.top)
        self.files = {shop.git("rev-parse", "HEAD"): {"README": "A tea shop."}}
        self.first = next(iter(self.files))
        self._blobs = {}

    def tree(self, files):
        for text in set(files.values()) - self._blobs.keys():
            self._blobs[text] = self.git.git("hash-object", "-w", "--stdin", stdin=f"{text}\n")
        rows = (f"100644 blob {self._blobs[text]}\t{name}\n" for name, text in files.items())
        return self.git.git("mktree", stdin="".join(rows))

    def commit(self, parents, text, changes):
        """Commit some changes to the first parent, where None deletes a file."""
        files = {name: it for name, it in (self.files[parents[0]] | changes).items() if it}
        commit = self.git.git(
            "commit-tree", *(f"-p{it}" for it in parents), "-m", text, self.tree(files)
        )
        self.files[commit] = files
        return commit

    def land(self, parent, id, orders=()):
        return self.commit([parent], landing(id, orders), {id: " ".join([id, *orders])})


def landing(id, orders=()):
    return message("backlog", Item(id, id.title(), id), "ann", "", orders=orders)


@pytest.mark.parametrize("seed", range(8))
def test_a_merge_has_the_base_as_it_is_and_what_that_has_yet_to_take(shop, seed):
    keeps_trailers = seed % 2
    history, draw = History(shop), random.Random(seed)
    base = branch = history.first
    landed, taken, merges = [], 0, 0
    steps = draw.choices(
        ["land", "take", "push", "edit", "revert", "merge"], [4, 3, 1, 1, 2, 3], k=30
    )
    for number, step in enumerate([*steps, "land", "push", "merge"]):
        files = sorted(history.files[base].keys() - {"README"})
        if step == "land":
            branch = history.land(branch, f"item-{number}")
            landed.append(f"item-{number}")
        elif step == "take" and taken < len(landed):
            new = landed[taken : (taken := draw.randint(taken + 1, len(landed)))]
            if draw.random() < 0.3:  # A rebase.
                for id in new:
                    base = history.land(base, id)
            else:  # A forge lists all that is no ancestor, and a person may keep only the new.
                listed = "".join(f"* {landing(id)}\n" for id in draw.choice([new, landed[:taken]]))
                text = "Squash" + f"\n\n{listed}" * keeps_trailers
                base = history.commit([base], text, {id: id for id in new})
        elif step == "push":
            base = history.commit([base], "Push", {f"pushed-{number}": f"push {number}"})
        elif step in ("edit", "revert") and files:
            text = f"edit {number}" if step == "edit" else None
            base = history.commit([base], step, {draw.choice(files): text})
        elif step == "merge" and not history.git.contains([branch], [base]):
            wanted = history.files[base] | {id: id for id in landed[taken:]}
            merged = history.git.join([base, branch])[1]
            assert (merged.tree, merged.conflicts) == (history.tree(wanted), ()), steps[:number]
            changes = dict.fromkeys(history.files[branch]) | wanted
            branch, merges = history.commit([branch, base], "Merge", changes), merges + 1
    assert merges


@pytest.mark.parametrize("is_listed", [True, False])
def test_a_persons_commit_counts_as_squashed_only_if_the_base_names_it(shop, is_listed):
    history = History(shop)
    branch = history.land(history.commit([history.first], "By hand", {"own": "x"}), "a")
    copied = {"a": "a"} | ({"own": "x"} if is_listed else {})
    base = history.commit([history.first], "* By hand\n\n" * is_listed + landing("a"), copied)

    assert history.git.copied(base, branch) == (branch if is_listed else "")
    assert history.git.join([base, branch])[1].tree == history.tree(history.files[branch])


def test_a_squash_without_trailers_is_found_after_a_resolved_conflict(shop):
    history = History(shop)
    base = history.commit([history.first], "Push", {"a": "theirs"})
    branch = history.land(history.land(history.first, "a"), "b")
    branch = history.commit([branch, base], "Merge", {"a": "both"})
    base = history.commit([base], "Crew's work", {"a": "both", "b": "b"})
    base = history.commit([base], "Drop b", {"b": None})

    assert history.git.join([base, branch])[1].tree == history.tree(history.files[base])


def test_a_revert_of_a_squash_undoes_its_items_until_they_land_again(shop):
    history = History(shop)
    branch = history.land(history.first, "a")
    squash = history.commit([history.first], f"Squash\n\n{landing('a')}", {"a": "a"})
    revert = history.commit([squash], f"Revert\n\nThis reverts commit {squash}.", {"a": None})
    landings = Landings(history.git, "backlog")

    landings.read([branch, squash])
    assert landings.ids == ["a"]
    landings.read([merge := history.commit([branch, revert], "Merge", {"a": None})])
    assert (landings.ids, landings.reverted["a"][1]) == ([], revert)
    landings.read([again := history.land(merge, "a", ["0f"])])
    assert ([*landings.of("a").values()], landings.orders_of("a")) == ([again], {"0f"})


def test_a_predecessors_branch_is_left_out_once_it_is_squashed(shop):
    history = History(shop)
    own = history.land(history.first, "a")
    squash = history.commit([history.first], f"Squash\n\n{landing('a')}", {"a": "a"})
    shop.git("branch", "crew-a", own)
    shop.git("branch", "crew", history.first)
    branch = open_branch(history.git, Settings(backlog="backlog", branch="crew", separate=True))
    branch.base, item = open_base(history.git, "", "main"), Item("b", "B", "", ["a"])

    def bases_after(*words):
        shop.git(*words)
        branch.refresh()
        return branch.bases(item)

    assert bases_after("update-ref", "refs/heads/main", squash) == [own]
    assert bases_after("branch", "-D", "crew-a") == [squash]
    shop.git("branch", "crew-a", own)
    assert bases_after("branch", "-f", "crew", squash) == [squash]


def separate(shop, history, **tips):
    """Return a crew's branch with `separate` and the base main, after some branches have moved."""
    for name, commit in tips.items():
        shop.git("update-ref", f"refs/heads/{name.replace('_', '-')}", commit)
    branch = open_branch(history.git, Settings(backlog="backlog", branch="crew", separate=True))
    branch.base = open_base(history.git, "", "main")
    branch.refresh()
    return branch


@pytest.mark.parametrize(("title", "is_kept"), [("A (#1)", False), ("A", True), ("Tea", False)])
def test_a_predecessor_that_was_amended_and_squashed_comes_from_the_base(shop, title, is_kept):
    history = History(shop)
    b = history.land(a := history.land(history.first, "a"), "b")
    squash = history.commit([history.first], title, {"a": "amended"})
    branch = separate(
        shop, history, main=squash, crew=squash, crew_b=b, **{"crew_a": a} if is_kept else {}
    )

    assert branch.bases(Item("c", "C", "", ["a"])) == [squash]
    if title != "Tea":
        merged = history.git.join(branch.bases(Item("d", "D", "", ["b"])))[1]
        assert merged.tree == history.tree(history.files[squash] | {"b": "b"})


def test_a_title_alone_shows_no_squash_and_a_squash_has_no_later_commit(shop, monkeypatch):
    history = History(shop)

    def at(seconds):
        monkeypatch.setenv("GIT_COMMITTER_DATE", f"@{2_000_000_000 + seconds} +0000")
        return history

    older = at(0).commit([history.first], "A", {"a": "older"})
    first = at(1).land(history.first, "a")
    second = at(2).land(first, "a", ["01"])
    squash = at(3).commit([history.first], "A (#1)", {"a": "amended"})
    third = at(4).land(second, "a", ["02"])
    elsewhere = at(5).commit([history.first], "A", {"other": "x"})

    assert [history.git.copied(it, third) for it in (older, squash, elsewhere)] == ["", second, ""]


def test_an_items_branch_that_has_nothing_of_its_own_follows_the_base(shop):
    history = History(shop)
    tip = history.commit([history.first], "Push", {"newer": "x"})
    newest, a = history.commit([tip], "Push", {"newest": "x"}), history.land(tip, "a")
    first, b, c = history.first, Item("b", "B", "", ["a"]), Item("c", "C", "")
    branch = separate(shop, history, main=newest, crew=tip, crew_a=a, crew_b=first, crew_c=newest)

    assert (branch.bases(b), branch.bases(c)) == ([a], [newest])
    assert not branch.move("c", [tip], history.land(tip, "c"))
    assert branch.move("b", [a], landed := history.land(a, "b"))
    assert branch.bases(b) == [landed] == [shop.git("rev-parse", "crew-b")]


def test_an_existing_branch_adopts_a_base_that_has_it_but_only_a_crews_follows_a_feature(shop):
    repository, names = Repository(shop.top), ["crew/backlog", "bots", "own", "main"]

    def base_of(name):
        (branch := open_branch(repository, Settings(branch=name))).refresh()
        return adopted_base(repository, branch)

    for name in names[:3]:
        shop.git("branch", name)
    shop.commit_to("own", "By hand", {"own": "x"})
    shop.commit("Go on", {"newer": "x"})
    assert [*map(base_of, names)] == ["main", "main", "", ""]
    shop.git("switch", "-qc", "feature")
    shop.commit("Try", {"idea": "x"})
    assert [*map(base_of, names)] == ["feature", "main", "", ""]
    shop.git("clone", "-q", "--bare", ".", "../origin.git")
    shop.git("remote", "add", "origin", "../origin.git")
    shop.git("fetch", "-q", "origin")
    assert [base_of(f"origin/{it}") for it in names] == ["feature", "main", "", ""]
    shop.git("remote", "set-head", "origin", "feature")
    assert [base_of(f"origin/{it}") for it in names] == ["feature", "feature", "", ""]
    shop.git("branch", "-u", "origin/feature")
    shop.git("branch", "crew/unpushed", shop.commit("Not pushed", {"local": "x"}))
    assert base_of("crew/unpushed") == "origin/feature"


def test_the_usual_base_is_heads_branch_or_its_upstream_and_a_remotes_if_the_crews_is(shop):
    repository = Repository(shop.top)

    def base_of(name):
        return usual_base(repository, open_branch(repository, Settings(branch=name)))

    shop.git("clone", "-q", "--bare", ".", "../origin.git")
    shop.git("remote", "add", "origin", "../origin.git")
    assert [*map(base_of, ["crew", "main", "origin/crew", "origin/main"])] == [
        "main",
        "",
        "main",
        "",
    ]
    assert open_base(repository, "origin", "main").name == "origin/main"
    shop.git("switch", "-qc", "unpushed")
    assert [*map(base_of, ["crew", "origin/crew"])] == ["unpushed", ""]
    shop.git("push", "-qu", "origin", "unpushed:topic")
    assert [*map(base_of, ["crew", "origin/crew"])] == ["origin/topic", "topic"]
    shop.git("switch", "-q", "--detach")
    assert base_of("crew") == ""


def look(base, branch, merged="", earlier=None, progress=None, *, is_open=False):
    """Look at a base and a branch, whose commits are letters."""
    view = View("main", base[-1:], base.__contains__, branch.__contains__)
    progress = progress or Progress(BASE)
    return follow(view, Followed("main", merged), earlier, progress, is_open=is_open)


def test_a_merge_keeps_its_commit_while_it_is_open_or_once_an_agent_has_had_it():
    first = look("ab", "a", "a").item
    given = Progress(BASE, merging="b", is_base_sound=True)

    assert look("abc", "a", "a", first, is_open=True).item is None
    assert look("abc", "a", "a", first, given).item is None
    assert look("abc", "a", "a", first).item.merge.commit == "c"
    assert look("ac", "a", "a", first, given, is_open=True).item.merge.commit == "c"
    assert look("a", "a", "a", first, is_open=True).item.is_removed
    assert look("", "a", "a", first).item.is_removed


def test_a_merge_that_keeps_waiting_gives_way_to_a_newer_one_unless_an_agent_has_had_it():
    first, held = look("ab", "a", "a").item, Progress(BASE, merging="b", pauses=1)

    assert look("abc", "a", "a", first, held, is_open=True).item.merge.commit == "c"
    held.is_base_sound = True
    assert look("abc", "a", "a", first, held, is_open=True).item is None


def test_a_base_is_rewritten_if_it_has_dropped_what_was_merged():
    first = look("ab", "a", "a").item

    assert not look("abc", "ab", "a", first).item.merge.is_rewritten
    assert (rewritten := look("ac", "ab", "a", first).item).merge.is_rewritten
    assert not look("acd", "abc", "b", rewritten).item.merge.is_rewritten
    assert "has been reset" in look("a", "ab", "b").notice


def test_what_keeps_failing_is_tried_again_only_so_often():
    retries = Retries()

    assert sum(retries.is_due("a", minute * 60.0) for minute in range(10_000)) == LIMIT
