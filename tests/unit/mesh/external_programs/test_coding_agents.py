"""Known agents, usage limits, transcripts and retries, with scripts that print real events."""

import json
import time

import pytest

from mesh import Agent, Context, TaskFailed
from mesh.agent.outcome import Cancelled
from mesh.external_programs import transcripts, workplaces
from mesh.external_programs.agent_events import Limit
from mesh.external_programs.known_agents import CONTINUED, KNOWN_AGENTS, RESERVED_USD, known_agent
from mesh.external_programs.skills import command_runner
from mesh.models.tariffs import CACHE_READ, INPUT, OUTPUT, list_tariff
from mesh.testing import LocalMesh
from tests.support.processes.commands import git, repository, unsaved
from tests.support.processes.sandboxes import needs_sandbox

RAN = {"type": "command_execution", "command": "ls", "aggregated_output": "a\n", "exit_code": 0}
WORKED = {"type": "item.completed", "item": RAN}
SAID = {"type": "item.completed", "item": {"type": "agent_message", "text": "Your usage limit."}}
USED = {"type": "turn.completed", "usage": {"input_tokens": 1000, "output_tokens": 0}}


def failed(message):
    return {"type": "turn.failed", "error": {"message": message}}


def printing(*events):
    return "".join(f"printf '%s\\n' '{json.dumps(event)}'; " for event in events)


def offering(script, **options):
    agent = Agent("coder")
    agent.add_command("fix", ["sh", "-c", script], **options)
    return LocalMesh(peers=1, agents=agent, seed=1)


@pytest.fixture
def repo(git_home):
    return repository(git_home / "repo")


@pytest.fixture
def logged(monkeypatch):
    lines = []
    monkeypatch.setattr(Context, "log", lambda ctx, text, **fields: lines.append(text))
    return lines


def limit_in(agent, events, status=1):
    reader = KNOWN_AGENTS[agent].events()
    for event in events:
        list(reader.read(event))
    list(reader.end(status))
    return reader.limit


@pytest.mark.parametrize(("form", "in_s"), [("%I:%M %p", 0), ("%b %dth, %Y %I:%M %p", 200_000)])
def test_codex_is_paused_until_the_minute_that_it_names(form, in_s):
    at = time.strftime(form, time.localtime(time.time() + in_s + 1))
    limit = limit_in("codex", [failed(f"You've hit your usage limit. Try again at {at}.")])
    assert limit.retry_in_s == pytest.approx(in_s + 30, abs=35)


def test_only_an_agents_own_failure_is_a_limit():
    busy = "exceeded retry limit, last status: 429 Too Many Requests"
    assert limit_in("codex", [failed(busy)]) == Limit(busy)
    assert limit_in("codex", [SAID, {"type": "error", "message": busy}, failed("400")]) is None
    info = {"status": "rejected", "resetsAt": int(time.time()) + 7200}
    rejected = {"type": "rate_limit_event", "rate_limit_info": info}
    ended = {"type": "result", "api_error_status": 429, "result": "limit"}
    assert limit_in("claude", [rejected, ended]).retry_in_s == pytest.approx(7200, abs=600)
    assert limit_in("claude", [rejected, ended | {"api_error_status": 400}]) is None
    broke = {"api_error_status": 400, "is_error": True, "result": "Credit balance is too low"}
    assert limit_in("claude", [ended | broke]) == Limit(broke["result"])
    assert (limit_in("gemini", [], 173) is None, limit_in("gemini", [], 144)) == (False, None)
    data = {"message": "slow", "statusCode": 429, "responseHeaders": {"retry-after": "90"}}
    error = {"type": "error", "sessionID": "s", "error": {"data": data}}
    assert limit_in("opencode", [error]) == Limit("slow", 90)
    wait = {"type": "long_wait", "sessionID": "s", "message": "slow", "seconds": 7200}
    assert limit_in("opencode", [wait]) == Limit("slow", 7200)


@pytest.mark.parametrize("agent", KNOWN_AGENTS)
def test_events_of_any_shape_are_read(agent):
    kinds = "item.completed turn.failed assistant user result message tool_use text error"
    fields = "item error message part stats parameters content session_id sessionID tool_name"
    for kind in [*kinds.split(), [], None]:
        for value in (None, 1, "x", [[]], {"content": [1, {}], "type": [], "data": 1}):
            assert limit_in(agent, [{"type": kind} | dict.fromkeys(fields.split(), value)]) is None


@pytest.mark.parametrize(("before", "usd"), [((), 0.001), ((WORKED,), 4.001)])
def test_a_limit_uses_no_retry_and_is_free_unless_the_agent_had_worked(before, usd):
    limited = printing(*before, failed("Quota exceeded."))
    script = f"if [ $MESH_ATTEMPT -lt 3 ]; then {limited} exit 1; fi; {printing(SAID, USED)}"
    with offering(script, agent="codex", prices=(1, 10), retries=0) as mesh:
        task = mesh.client.options(budget={"usd": 7}).submit("fix", prompt="")
        assert task.result() == "Your usage limit."
        assert mesh.client.task(task.id)["spent"]["usd"] == pytest.approx(usd)


@pytest.mark.parametrize(("first", "usd"), [("true", 1), ("touch new", 2)])
def test_any_command_can_name_the_status_of_its_limit(repo, first, usd):
    script = f"if [ $MESH_ATTEMPT = 1 ]; then {first}; exit 9; fi; echo '{{\"usd\": 1}}'"
    options = {"limit_status": 9, "cost": "usd", "reserve": {"usd": 1}, "retries": 0}
    with offering(script, clone=True, cwd=repo, **options) as m:
        task = m.client.submit("fix")
        assert task.result()["files"] == ["new"] * (usd - 1)
        assert m.client.task(task.id)["spent"]["usd"] == usd


def test_an_agents_command_gets_its_model_its_budget_and_what_it_may_run(repo, monkeypatch):
    for name in ("claude", "codex"):
        (repo / name).touch(0o755)
    (repo / ".claude").mkdir()
    (repo / ".claude/settings.json").touch()
    monkeypatch.setenv("PATH", str(repo))
    options = {"model": "m", "reserve": {"usd": 5}, "may_run": ["cd src && pytest -q"]}
    runner = command_runner(["--effort=low"], cwd=repo / "src", agent="claude", **options)
    assert runner.program.words[-8:] == [
        f"--settings={repo}/.claude/settings.json", "--allowedTools=Bash(cd src:*)",
        "--allowedTools=Bash(pytest -q:*)", "--model", "m", "--max-budget-usd", "5", "--effort=low",
    ]  # fmt: skip
    assert command_runner([], cwd=repo, agent="codex").program.words == KNOWN_AGENTS["codex"].words
    with pytest.raises(ValueError, match="one of codex, claude"):
        known_agent("nobody")


def billed(agent, *events):
    with offering(printing(*events), agent=agent) as mesh:
        task = mesh.client.submit("fix", prompt="")
        task.result()
        return mesh.client.task(task.id)["spent"]["usd"]


def test_codex_is_billed_at_the_ordinary_tier_of_the_model_in_its_settings(
    tmp_path, monkeypatch, logged
):
    monkeypatch.setenv("CODEX_HOME", str(tmp_path))
    usage = {"input_tokens": 900_000, "cached_input_tokens": 800_000, "output_tokens": 10_000}
    used = {"type": "turn.completed", "usage": usage}
    request = {INPUT: 9000, CACHE_READ: 8000, OUTPUT: 100}

    assert billed("codex", SAID, used) == RESERVED_USD
    assert "its model is not known: give it `prices`" in logged[-1]
    (tmp_path / "config.toml").write_text('model = "home-made"')
    assert billed("codex", SAID, used) == RESERVED_USD
    assert "lacks 'home-made'" in logged[-1]
    (tmp_path / "config.toml").write_text('model = "gpt-5.5"')
    usd = 100 * list_tariff("gpt-5.5", "")(request, {})
    assert billed("codex", SAID, used) == pytest.approx(usd)


@needs_sandbox
def test_a_confined_codex_is_billed_each_request_of_its_sessions_once(repo, monkeypatch):
    def request(id, model):
        payload = {"response_id": id, "model": model, "usage": USED["usage"]}
        return {"type": "token_usage_record", "payload": payload}

    monkeypatch.setenv("HOME", str(repo.parent / "home"))
    own, subagents = request("1", "gpt-5.5"), request("2", "gpt-5")
    script = f"""mkdir -p ~/.codex/sessions/1/2/3; cd ~/.codex/sessions/1/2/3
    {printing(SAID, USED)}
    ({printing(own)}) > own.jsonl; ({printing(own, subagents, [])}) > sub.jsonl"""
    with offering(script, agent="codex", clone=True, cwd=repo) as mesh:
        task = mesh.client.submit("fix", prompt="")
        task.result()
        usd = sum(list_tariff(it, "")({INPUT: 1000, OUTPUT: 0}, {}) for it in ("gpt-5.5", "gpt-5"))
        assert mesh.client.task(task.id)["spent"]["usd"] == pytest.approx(usd)


def test_each_model_that_gemini_has_used_is_billed_at_its_own_price():
    names, used = ("gemini-2.5-pro", "gemini-2.5-flash"), {"total_tokens": 900, "input_tokens": 800}
    ended = {"type": "result", "stats": {"models": dict.fromkeys(names, used)}}
    usd = sum(list_tariff(name, "")({INPUT: 800, OUTPUT: 100}, {}) for name in names)
    assert billed("gemini", ended) == pytest.approx(usd)


def test_a_transcript_is_readable_and_bounded(logged, monkeypatch):
    monkeypatch.setattr(transcripts, "TRANSCRIPT_BYTES", 120)
    monkeypatch.setattr(transcripts, "END_LINES", 1)
    long = {"type": "item.completed", "item": RAN | {"aggregated_output": "x\n" * 12}}
    script = printing(SAID, {"data": "no event"}, long, *[SAID] * 9)
    with offering(script, output="jsonl", result="item.text") as mesh:
        mesh.client.call("fix")
    assert logged[:4] == ["> Your usage limit.", "$ ls", "  … 2 lines before these", "  x"]
    assert logged[-2].endswith("because it takes 120 bytes and then only the end")
    assert (logged[-1], logged.count(logged[-1])) == ("> Your usage limit.", 4)


def test_a_retry_in_a_clone_continues_from_the_saved_work_and_is_told_so(repo):
    script = f"""echo $MESH_ATTEMPT >> new; rm -f old; [ $MESH_ATTEMPT = 3 ] || exit 1
    cat > prompt; git -C {repo} show $MESH_CONTINUES:new > earlier; {printing(SAID, USED)}"""
    options = {
        "agent": "codex",
        "clone": True,
        "setup": "touch made",
        "cwd": repo,
        "sandbox": False,
    }
    with offering(script, **options) as mesh:
        result = mesh.client.call("fix", prompt="Do it.")
        git(repo, "apply", stdin=mesh.client.blobs.get(result["patch"]))
    assert (result["files"], unsaved(repo)) == (["earlier", "new", "old", "prompt"], [])
    assert [(repo / name).read_text() for name in ("new", "earlier", "prompt")] == [
        "1\n2\n3\n", "1\n2\n", f"Do it.{CONTINUED}",
    ]  # fmt: skip


def test_a_stopped_command_is_saved_before_its_handler_goes_on(repo, tmp_path):
    script = f"""[ -e new ] && exit; echo $GIVEN > new; trap 'echo last >> new; exit' TERM
    touch {tmp_path}/began; sleep 600 & wait"""
    runner, agent = command_runner(["sh", "-c", script], cwd=repo, clone=True), Agent("coder")

    @agent.skill
    def fix(ctx: Context) -> list:
        with pytest.raises(Cancelled):
            runner.run(ctx, {}, {"GIVEN": "first"}, (tmp_path / "began").exists)
        return [git(repo, "show", f"{unsaved(repo)[0]}:new"), runner.run(ctx, {})["files"]]

    with LocalMesh(peers=1, agents=agent, seed=1) as mesh:
        assert mesh.client.call("fix") == ["first\nlast", ["new"]]


def test_a_switch_of_the_users_branch_does_not_move_the_base(repo):
    with offering("true", cwd=repo, clone=True) as mesh:
        git(repo, "switch", "--create", "experiment")
        git(repo, "commit", "--allow-empty", "--message=Experiment")
        result = mesh.client.call("fix")
    assert result["base"] == git(repo, "rev-parse", "main")


def test_a_full_blob_store_refuses_a_clone_before_it_is_paid_for(repo, tmp_path, monkeypatch):
    monkeypatch.setattr(workplaces, "shortage_of", lambda use: "the blob store is full")
    with offering(f"touch {tmp_path}/paid", cwd=repo, clone=True, reserve={"usd": 1}) as mesh:
        task = mesh.client.submit("fix")
        with pytest.raises(TaskFailed, match="not started, because the blob store is full"):
            task.result()
        assert mesh.client.task(task.id)["spent"]["usd"] == 0
    assert not (tmp_path / "paid").exists()
