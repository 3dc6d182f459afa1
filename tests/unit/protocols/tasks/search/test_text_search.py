"""A search finds text in inputs and results, a bounded amount at a time, but nothing sensitive."""

import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.messages import Selection
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.search import text_search
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import workflow
from tests.support.tasks.mesh import hanging, skill, spec
from tests.support.tasks.paged import in_memory, little_memory
from tests.support.tasks.run_requests import MARKED

SKILLS = (
    skill(), workflow(), skill("takes", input_schema=MARKED), skill("gives", output_schema=MARKED)
)  # fmt: skip
CALLS = {
    "small": ("echo", {"customer": 4711, "said": 'Die "Straße"'}, "first answer"),
    "long": ("flow", "x" * 10_000 + "far inside", None),
    "huge": ("flow", "x" * 70_000 + "too large", "x" * 70_000 + "too large"),
    "takes": ("takes", "hush", "hush"),
    "gives": ("gives", "hush", "hush"),
}


def found(made, text, name="w", **fields):
    return [view.task for view in made.listed(name, only=Selection(text=text), **fields).views]


@pytest.fixture(scope="module", params=[TaskParameters, little_memory])
def history(request):
    made = founded(hanging, hosted=[(each, 8) for each in SKILLS], parameters=request.param())
    tasks = {}
    for name, (called, given, result) in CALLS.items():
        (tasks[name],) = made.submit("w", spec(called, given))
        Attempt(made, tasks[name]).end(value=result)
    made.run(3 * SECOND_NS)
    assert in_memory(made) == (0 if request.param is little_memory else len(CALLS))
    return made, tasks


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ('die "STRASSE"', ["small"]),
        ('"customer":4711', ["small"]),
        ("First Answer", ["small"]),
        ("far inside", ["long"]),
        ("too large", []),
        ("null", []),
        ("hush", []),
        ("takes", ["takes"]),
    ],
)
def test_values_are_searched_unless_they_are_large_or_may_be_sensitive(history, text, names):
    made, tasks = history
    assert found(made, text) == [tasks[name] for name in names]


def test_the_values_of_a_skill_whose_schemas_are_not_known_are_not_searched(history, monkeypatch):
    monkeypatch.setattr("protocols.tasks.skills.catalogue.Catalogue.spec", lambda *_: None)
    assert found(history[0], "first answer") == []


@pytest.fixture(scope="module")
def mixed():
    """Tasks on disk and local calls in turns, of which every third contains a text."""
    made, wanted = founded(parameters=little_memory()), []
    for number in range(18):
        value = "other" if number % 3 else "needle"
        tasks = made.submit("a", spec(value=value), spec(), is_awaited=number % 4 < 2)
        wanted += [] if number % 3 else tasks[:1]
        made.run(30 * MILLISECOND_NS)
    made.run(3 * SECOND_NS)
    assert in_memory(made) == 20
    return made, wanted[::-1]


@pytest.mark.parametrize("name", "aw")
@pytest.mark.parametrize("tasks_at_once", [1, 2, 3, 5, 100])
def test_a_search_in_pages_misses_nothing(mixed, monkeypatch, name, tasks_at_once):
    monkeypatch.setattr(text_search, "SEARCHED_BYTES", tasks_at_once * text_search.TASK_BYTES)
    made, wanted = mixed
    assert found(made, "needle", name) == wanted
    assert found(made, "needle", name, limit=4) == wanted[:4]


def test_a_peer_searches_its_own_tasks_one_page_at_an_instant(mixed, monkeypatch):
    monkeypatch.setattr(text_search, "SEARCHED_BYTES", 3 * text_search.TASK_BYTES)
    made, instants = mixed[0], []
    finds = text_search.TextSearch.finds

    def noted(self, task):
        instants.append(made.clock().monotonic_ns)
        return finds(self, task)

    monkeypatch.setattr(text_search.TextSearch, "finds", noted)
    assert found(made, "absent", "a") == []
    assert max(map(instants.count, instants)) <= 6 < len(instants)
