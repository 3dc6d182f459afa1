import pytest

from mesh.crew.errors import CrewError
from mesh.crew.settings import AgentSettings, read_settings

CLEAN = """\
test = "pytest -q"
item_test = "pytest -k $MESH_ITEM"
copy = [".env"]
budget = { usd = 20 }
timeout = 600
reviewers = ["claude"]

[agents.codex]
slots = 2
bid = { cost = 3 }
"""


def read(folder, text=None, agents=(), test=None):
    if text is not None:
        (folder / "crew.toml").write_bytes(text if isinstance(text, bytes) else text.encode())
    return read_settings(folder, folder, "backlog", agents, test)


def test_without_a_file_the_options_are_enough(tmp_path):
    settings = read(tmp_path, agents=["codex", "Claude", "sh -c 'cat > a'", "sh b"], test="true")

    assert (settings.branch, settings.rounds, settings.test) == ("crew/backlog", 3, "true")
    assert settings.workers == ["codex", "claude", "sh", "sh-2"]
    assert settings.agents["sh"] == AgentSettings(command=["sh", "-c", "cat > a"])


def test_a_reviewer_need_not_work_and_options_win(tmp_path):
    settings = read(tmp_path, CLEAN, test="make test")

    assert (settings.workers, list(settings.agents)) == (["codex"], ["codex", "claude"])
    assert (settings.test, settings.agents["codex"].slots) == ("make test", 2)
    assert read(tmp_path, agents=["gemini"]).workers == ["gemini"]


@pytest.mark.parametrize(
    "saved",
    [
        CLEAN.encode("utf-8-sig"),
        CLEAN.encode("utf-16"),
        CLEAN.replace("\n", "\r\n"),
        CLEAN.replace("item_test", "Item-Test")
        .replace("slots", "SLOTS")
        .replace("agents.", "Agents."),
        CLEAN.replace('[".env"]', '".env"').replace("600", '"10m"').replace("{ cost = 3 }", "3"),
        CLEAN.replace("{ usd = 20 }", '"$20"').replace("{ cost = 3 }", '"cost=3"'),
        CLEAN.replace("{ usd = 20 }", "20"),
    ],
)
def test_a_file_as_people_save_it_reads_like_a_clean_one(tmp_path, saved):
    assert read(tmp_path, saved) == read(tmp_path, CLEAN)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("round = 2", "no setting 'round': did you mean rounds?"),
        ("rounds = 0", "`rounds` is not valid"),
        ("rounds = 2\nRounds = 3", "set twice"),
        ("workers = []", "no setting 'workers'"),
        ("timeout = true", "not a duration"),
        ('budget = "1,000"', "a comma"),
        ("budget = { calls = 3 }", "usd and tokens"),
        ('[agents.codex]\ntest = "x"', "above the first table"),
        ("[agents.mine]", "needs a `command`"),
        ('[agents."a b"]\ncommand = "x"', "cannot name an agent"),
        ('agents = ["codex"]', "[agents.codex]"),
        ('reviewers = ["claud"]', "did you mean claude?"),
        ("vote = true", "needs this host's `reviewers`"),
        ('protected = ["../x"]', "inside the repository"),
        ("test = pytest", "line 1"),
    ],
)
def test_a_mistake_is_named(tmp_path, text, cause):
    with pytest.raises(CrewError) as refusal:
        read(tmp_path, text)
    assert cause in str(refusal.value)
    assert "crew.toml" in str(refusal.value)


def test_a_shell_line_runs_where_it_was_written(tmp_path):
    (inner := tmp_path / "api" / "v 2").mkdir(parents=True)
    assert read_settings(tmp_path, inner, "backlog", [], "make").folder == "api/v 2"
    (tmp_path / "api" / "crew.toml").write_text('protected = ["tests/*.py", "*.lock"]')

    settings = read_settings(tmp_path, inner, "backlog", [], "make")

    assert (settings.folder, settings.test) == ("api", "cd './v 2' || exit; make")
    assert settings.protected == ["tests/*.py", "*.lock", "api/tests/*.py"]
