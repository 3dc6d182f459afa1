"""Programs about which a242b26d and effe9f6c disagree, as docs/operate/upgrade.md lists them.

Where both cannot work, a test named `…_needs_…` has the right program of effe9f6c that the old
meaning would break. It makes the same requests as the old program, which is warned.
"""

from dataclasses import asdict, dataclass, replace

import pytest

from mesh import Agent, Context, Edits, Refused
from mesh.local.changed_meanings import ChangedMeaning
from mesh.testing import LocalMesh

KEY, NEW, DONE = "items/1", {"state": "new"}, {"state": "done"}
PROFILE = NEW | {"name": "Ann", "card": "4111"}
NOTE = NEW | {"text": "Hi"}


@pytest.fixture
def warned(recwarn):
    return lambda: " ".join(str(it.message) for it in recwarn if it.category is ChangedMeaning)


@pytest.fixture
def board():
    with LocalMesh(peers=1, agents=[]) as mesh:
        yield mesh.client.board


def reacted(handler, value, embedding=None, **options):
    """Return an entry after a reaction has handled it, and the warnings of its runs."""
    agent = Agent("desk")
    agent.on("items/", **{"where": NEW} | options)(handler)
    with LocalMesh(peers=1, agents=agent) as mesh:
        client = mesh.client
        client.board.put(KEY, value, embedding=embedding)
        mesh.run(30)
        runs = [client.task(each["task"]) for each in client.tasks()]
        return client.board.entry(KEY), " ".join(it for run in runs for it in run["warnings"])


def looked_up(answers, **options):
    async def look(ctx: Context, key: str) -> None:
        await ctx.sleep(2)
        await ctx.board.put(key, await ctx.step(lambda: answers.pop(0)))

    return reacted(look, NEW, **options)


@pytest.mark.parametrize("where", [NEW, None])
def test_one_paid_check_needs_an_equal_value_to_rest(where, warned):
    _, warnings = looked_up(answers := [NEW, NEW, DONE], where=where)
    assert len(answers) == 2
    assert "hops=32" in warnings
    assert "look: " in warned()


def test_a_reaction_polls_with_hops(warned):
    assert looked_up([NEW, NEW, DONE], hops=32)[0].value == DONE
    assert not warned()


def test_a_reaction_that_tidies_every_entry_is_not_warned(warned):
    def tidy(ctx: Context, key: str, value: str) -> None:
        ctx.board_sync.put(key, value.strip())

    assert reacted(tidy, " a ", where=None)[0].value == "a"
    assert not warned()


@dataclass
class Profile:
    name: str
    state: str


class Public(Profile):
    pass


@pytest.mark.parametrize(
    ("change", "is_warned"),
    [
        (lambda it: asdict(it) | DONE, True),
        (lambda it: Public(it.name, "done"), True),
        (lambda it: replace(it, **DONE), False),
    ],
    ids=["dict", "another class", "its own class"],
)
def test_a_check_before_the_payment_needs_the_undeclared_card_to_stay(change, is_warned):
    async def check(ctx: Context, key: str, value: Profile) -> None:
        await ctx.board.put(key, change(value))

    entry, warnings = reacted(check, PROFILE)
    assert entry.value == PROFILE | DONE
    assert ("'card': to remove them, use ctx.board.write(" in warnings) == is_warned


def test_a_delete_with_the_put_removes_the_card_and_the_embedding(warned):
    async def publish(ctx: Context, key: str, value: Profile) -> None:
        await ctx.board.write(Edits().delete(key).put(key, {"name": value.name} | DONE))

    entry, _ = reacted(publish, PROFILE, [1, 0])
    assert (entry.value, entry.embedding, warned()) == ({"name": "Ann"} | DONE, None, "")


def rewritten(new, **options):
    def rewrite(ctx: Context, key: str) -> None:
        ctx.board_sync.put(key, new, **options)

    return reacted(rewrite, NOTE, [1, 0])[0].embedding


def test_a_note_whose_text_moves_to_an_archive_needs_its_embedding(warned):
    assert rewritten(DONE) == [1, 0]
    assert "embedding=None" in warned()


def test_a_stated_embedding_or_an_unchanged_text_is_not_warned(warned):
    assert rewritten(DONE, embedding=None) is None
    assert rewritten(DONE, keep_embedding=True) == rewritten(NOTE | DONE) == [1, 0]
    assert not warned()


@pytest.mark.parametrize("how", ["search", "delete_many"])
def test_a_ticket_that_never_had_an_owner_needs_none_to_select_it(board, how, warned):
    def count(where):
        if how == "search":
            return len(board.search(prefix="t/", where=where))
        return board.delete_many("t/", where=where, dry_run=True)

    board.put("t/1", {"owner": None})
    assert count({"owner": None}) == 1
    board.put("t/2", {"text": "hello"})
    assert count(line := {"owner": {"$eq": None, "$exists": True}}) == 1
    assert not warned()
    assert count({"owner": None}) == 2
    assert str(line) in warned()


@pytest.mark.parametrize("stored", [{}, {"owner": None}])
def test_a_reaction_is_warned_of_a_missing_field(stored, warned):
    def assign(value: dict) -> None:
        pass

    reacted(assign, stored, where={"owner": None})
    assert ("assign: None in a filter" in warned()) == (not stored)


@pytest.mark.filterwarnings("error")
def test_two_lengths_are_searched_even_if_warnings_are_errors_but_not_under_a_policy(board, caplog):
    board.put("items/text", "a teapot", embedding=[1, 0, 0])
    board.put("items/photo", "teapot.jpg", embedding=[1, 0])
    assert [each.key for each in board.search([1, 0, 0], prefix="items/")] == ["items/text"]
    assert "items/photo has 2" in caplog.text
    board.put("mesh/policies/items", {"embedding": {"dimensions": 3}})
    with pytest.raises(Refused, match="mixes embedding models"):
        board.search([1, 0, 0], prefix="items/")


def decided(last, options=("ship", "hold")):
    agent = Agent("reviewers")

    @agent.skill
    def review(ctx: Context) -> str | None:
        return last if ctx.peer == "peer-3" else "ship"

    with LocalMesh(agents=agent) as mesh:
        return mesh.client.decide("review", options=options, rule="unanimous").outcome


@pytest.mark.parametrize("word", ["Abstain.", None])
def test_a_voter_abstains_in_the_way_of_either_release(word, warned):
    assert (decided(word), warned()) == ("ship", "")


@pytest.mark.parametrize("options", [(), ("ship", "abstain")])
def test_the_word_is_a_vote_where_it_is_a_valid_answer(options):
    assert decided("abstain", options) is None


def test_an_objection_in_other_words_needs_to_prevent_unanimity(warned):
    assert decided("Hold: it drops a table") is None
    assert "`return None`" in warned()


def test_a_token_is_told_which_grant_shows_the_arguments_of_steps(warned):
    agent = Agent("desk")

    @agent.workflow
    async def ask(ctx: Context) -> None:
        await ctx.step(len, "Never give a refund.")

    with LocalMesh(peers=1, agents=agent) as mesh:
        token = mesh.client.tokens.create("ada", skills=["ask"]).token
        caller = mesh.connect("peer-1", token=token)
        (run := caller.submit("ask")).result()
        assert caller.steps(run.id)[0]["arguments"] == "[withheld]"
    assert "--all-runs" in warned()


@pytest.mark.parametrize("options", [{}, {"principal": "shop"}])
def test_a_tokens_limit_needs_to_cover_the_reactions_that_it_causes(options):
    agent = Agent("desk")

    @agent.on("items/", **options)
    async def audit(ctx: Context) -> None:
        async with ctx.reserve(tokens=5):
            await ctx.spend(tokens=5)

    with LocalMesh(peers=1, agents=agent, dead_letters=["audit"]) as mesh:
        token = mesh.client.tokens.create("ada", board_write=["items/"], budget={"tokens": 1}).token
        mesh.connect("peer-1", token=token).board.put(KEY, NEW)
        mesh.run(10)
        (run,) = (mesh.client.task(each["task"]) for each in mesh.client.tasks())
    assert run["state"] == "done" if options else "declare principal=" in run["error"]["message"]
