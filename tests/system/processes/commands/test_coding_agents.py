"""The manual's settings work with the real coding agents, which must be on the PATH."""

import pytest

from mesh.models.tariffs import CACHE_READ, INPUT, OUTPUT, given_tariff, list_tariff
from tests.support.processes.apart import run_apart
from tests.system.processes.commands import (
    confined_coder,
    scripted_coder,
    scripted_crew,
    scripted_taker,
)
from tests.system.processes.commands.scripted_coder import (
    ANSWER,
    CACHED,
    MODELS,
    READ,
    REFUSAL,
    RESETS_IN_S,
    WRITTEN,
)

TARIFFS = {
    "codex": list_tariff(MODELS["codex"], ""),
    "claude": given_tariff((3, 15, 0.3)),
    "gemini": list_tariff(MODELS["gemini"], ""),
    "opencode": given_tariff((1, 10, 0.1)),
}


@pytest.mark.slow
@pytest.mark.parametrize("program", TARIFFS)
def test_a_coding_agent_returns_its_answer_its_patch_and_its_cost(program, tmp_path):
    seen = run_apart(scripted_coder, program, needs=[program], home=tmp_path)
    done, refused = seen["tide"], seen["REFUSED"]
    assert done["state"] == "done", done["error"]
    assert (done["result"]["result"], done["result"]["files"]) == (ANSWER, ["new"])
    assert (seen["status"], seen["applied"]) == ("", "tide\n")
    usd = TARIFFS[program]({INPUT: READ, OUTPUT: WRITTEN, CACHE_READ: CACHED}, {})
    assert done["spent"]["tokens"] == 2 * (READ + WRITTEN)
    assert done["spent"]["usd"] == pytest.approx(2 * usd)
    assert refused["error"]["kind"] == "CommandFailed"
    assert REFUSAL in refused["error"]["message"]
    assert f"> {ANSWER}" in done["lines"]
    assert any(line.startswith("$ ") and "new" in line for line in done["lines"])
    limited = seen["LIMITED"]
    assert (limited["attempts"], limited["spent"]["usd"]) == (0, 0)
    [trouble] = limited["troubles"]
    pause_s = trouble["until"] - limited["history"][0]["ended"]
    # With an API key, the others do not name the time.
    assert (pause_s > RESETS_IN_S - 60) == (program in ("codex", "opencode"))
    assert "has reached a usage limit" in limited["history"][0]["message"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("coder", "reviewer"), [("codex", "claude"), ("claude", "gemini"), ("opencode", "codex")]
)
def test_a_crew_lands_a_change_that_one_agent_has_revised_for_another(coder, reviewer, tmp_path):
    seen = run_apart(scripted_crew, coder, reviewer, needs=[coder, reviewer], home=tmp_path)
    assert seen["landed"] == ["tide", "moon"]
    assert seen["files"] == {"tide.txt": "ebb\n", "moon.txt": "full\n"}
    assert [(row["agent"], row["round"]) for row in seen["items"]] == [(coder, 2), (coder, 1)]
    assert [(it["reviewer"], it["approved"]) for it in seen["tide"]["reviews"]] == [
        (reviewer, True)
    ]
    tokens = {INPUT: READ, OUTPUT: WRITTEN, CACHE_READ: CACHED}
    # Each of the three attempts makes two requests, and its review one.
    usd = 3 * (2 * TARIFFS[coder](tokens, {}) + TARIFFS[reviewer](tokens, {}))
    assert seen["bill"]["usd"] == pytest.approx(usd)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "host"), [*((it, "usual") for it in TARIFFS), ("codex", "flat")]
)
def test_a_confined_agent_runs_a_test_and_a_formatter_with_its_own_model(program, host, tmp_path):
    seen = run_apart(confined_coder, program, host, needs=[program, "bwrap"], home=tmp_path)
    assert "Ran 1 test" in seen["report"]
    assert confined_coder.KEY not in seen["report"]
    assert (confined_coder.CONNECTED in seen["report"]) == (program != "codex")
    assert seen["formatted"] == "TEA = 1"
    assert set(seen["served"]) == {MODELS[program]}
    # OpenCode does not report the request for its session's title.
    requests = len(seen["served"]) - (program == "opencode")
    usd = TARIFFS[program]({INPUT: READ, OUTPUT: WRITTEN, CACHE_READ: CACHED}, {})
    assert seen["bill"]["usd"] == pytest.approx(requests * usd)
    if program == "codex":
        assert (seen["refreshes"], seen["outside"]) == (1, 0)


@pytest.mark.slow
def test_codex_takes_a_task_over_mcp_and_hands_in_its_clone(tmp_path):
    done = run_apart(scripted_taker, needs=["codex"], home=tmp_path)
    assert (done["result"], done["files"]) == (ANSWER, ["new"])
