"""`make figures` keeps what it has measured, and names the machine of every figure."""

import json
import sys

import pytest

from docs.tools.figures import measuring, page


def test_a_benchmark_replaces_only_its_own_results_and_only_if_it_succeeds(tmp_path, monkeypatch):
    file = tmp_path / "results.json"

    def measure(name, value, status=0):
        line = json.dumps({"name": "row", "value": value, "unit": "s", "others": {}})
        source = f"print({line!r}); raise SystemExit({status})"
        monkeypatch.setattr(measuring, "PROGRAM", (sys.executable, "-c", source))
        return measuring.measure(name, file)

    assert measure("calls", 1)
    assert measure("idle", 2)
    assert measure("calls", 3)
    assert not measure("idle", 4, status=1)
    saved = {name: each["figures"]["row"]["value"] for name, each in measuring.load(file).items()}
    assert saved == {"calls": 3, "idle": 2}


def test_results_that_are_incomplete_or_from_several_machines_make_no_page():
    results = {name: {"machine": name} for name in measuring.BENCHMARKS}
    with pytest.raises(SystemExit, match="several machines"):
        page.files(results)
    del results["idle"]
    with pytest.raises(SystemExit, match=r"Run these too: idle$"):
        page.files(results)


def test_a_comparison_from_another_machine_is_shown_with_that_machine():
    results = measuring.load(measuring.RESULTS)
    results["rival_steps"] |= {"machine": "an abacus", "busy_percent": 90}
    text, *_ = page.files(results).values()
    assert "These figures come from a busy machine with an abacus." in text
    assert f"one machine with {results['calls']['machine']}." in text


def test_the_page_and_the_readme_show_the_saved_results():
    results = measuring.load(measuring.RESULTS)
    stale = [path.name for path, text in page.files(results).items() if path.read_text() != text]
    assert not stale, 'run `make figures FIGURES_ARGS="--only render"`'
    assert page.HEADLINE.findall(page.README.read_text()) == [page.headline(results)]
