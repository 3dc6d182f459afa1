"""`Agent.add_command`, with real commands on a test mesh."""

import json

import pytest

from mesh import Agent, Bid, Refused, TaskFailed
from mesh.external_programs.transcripts import END_LINES, LOG_LINES
from mesh.testing import LocalMesh
from tests.support.processes.commands import git, repository, unsaved

AWKWARD = 'it\'s "quoted"\n$(touch broken) `touch broken`; é -- \\'


def offering(script, **options):
    agent = Agent("shell")
    agent.add_command("run", ["sh", "-c", script], **options)
    return LocalMesh(peers=1, agents=agent, seed=1)


def failure_of(mesh, **inputs):
    handle = mesh.client.submit("run", **inputs)
    with pytest.raises(TaskFailed) as failed:
        handle.result()
    return failed.value, mesh.client.task(handle.id)


def test_inputs_stay_text(tmp_path):
    with offering("cat", output="json", cwd=tmp_path) as mesh:
        inputs = {"text": AWKWARD, "ctx": [1, None], "$(x)": {}}
        assert mesh.client.call("run", **inputs) == inputs
    with offering("cat", stdin="text", cwd=tmp_path) as mesh:
        assert mesh.client.call("run", text=AWKWARD) == AWKWARD
    assert list(tmp_path.iterdir()) == []


def test_declared_inputs_are_checked():
    with offering("cat", output="json", inputs={"n": int, "unit": str | None}) as mesh:
        assert mesh.client.call("run", n=1) == {"n": 1, "unit": None}
        with pytest.raises(Refused, match="InvalidInput"):
            mesh.client.call("run", unit="m")


def test_a_command_knows_its_attempt_and_none_of_the_meshs_tokens(monkeypatch):
    for name in ("MESH_TOKEN", "MESH_WORKER_TOKEN", "MESH_UI_TOKEN", "MESH_MCP_TOKEN"):
        monkeypatch.setenv(name, "withheld")
    monkeypatch.setenv("INHERITED", "yes")
    with offering('[ "$MESH_ATTEMPT" = 2 ] && env', env={"GIVEN": "too"}) as mesh:
        handle = mesh.client.options(exclusive="key").submit("run")
        printed = handle.result()
    env = dict(line.partition("=")[::2] for line in printed.splitlines())
    assert "withheld" not in printed
    assert (env["INHERITED"], env["GIVEN"], env["MESH_SKILL"]) == ("yes", "too", "run")
    assert env["MESH_TASK"] == env["MESH_IDEMPOTENCY_KEY"] == handle.id
    assert int(env["MESH_FENCING_TOKEN"]) > 0


def test_a_command_and_its_setup_get_only_the_secrets_that_are_named(tmp_path, monkeypatch):
    (sources := tmp_path / "secrets.toml").write_text('bank = { env = "BANK_KEY" }')
    for name, value in {
        "MESH_SECRETS_FILE": str(sources), "BANK_KEY": "hidden-bank",
        "MESH_SECRET_PAY": "hidden-pay", "MESH_SECRET_OF_A_COMMAND": "meant-for-it",
        "XDG_STATE_HOME": str(tmp_path),
    }.items():  # fmt: skip
        monkeypatch.setenv(name, value)
    how = {"clone": True, "cwd": repository(tmp_path / "repo"), "setup": f"env > {tmp_path}/setup"}
    with offering(f"env > {tmp_path}/run", env={"KEY": "${secret:of-a-command}"}, **how) as mesh:
        mesh.client.call("run")
        sources.write_text("no TOML")
        assert "is not TOML" in str(failure_of(mesh)[0])
    for printed in ((tmp_path / name).read_text() for name in ("setup", "run")):
        assert "KEY=meant-for-it" in printed
        assert ["hidden-" in printed, "MESH_SECRET" in printed] == [False, False]


@pytest.mark.parametrize(
    ("ending", "options", "kind", "attempts"),
    [
        ("exit 1", {}, "CommandFailed", 3),
        ("kill -9 $$", {}, "CommandFailed", 3),
        ("exit 65", {}, "CommandRefused", 1),
        ("exit 75", {}, "CommandBusy", 3),
        ("true", {"error": "sorry"}, "CommandFailed", 3),
        ("true", {"result": "answer"}, "BadOutput", 1),
    ],
)
def test_a_failure_quotes_both_streams_and_its_kind_decides_on_retries(
    ending, options, kind, attempts
):
    script = f"""seq 900 >&2; echo '{{"sorry": "no credit"}}'; {ending}"""
    with offering(script, **options) as mesh:
        error, task = failure_of(mesh)
    assert (error.kind, task["attempts"]) == (kind, attempts)
    assert error.message.endswith('899\n900\nstdout: {"sorry": "no credit"}')
    assert "Traceback" not in error.message


def test_status_75_waits_before_the_retry():
    with offering('[ "$MESH_ATTEMPT" = 2 ] || exit 75', later="1m") as mesh:
        began = mesh.now
        mesh.client.call("run")
        assert mesh.now - began >= 60


def test_endless_output_is_stopped():
    with offering("yes") as mesh:
        error, task = failure_of(mesh)
    assert (error.kind, task["attempts"]) == ("OutputTooLarge", 1)


def test_a_flood_on_stderr_is_cut_and_the_log_says_so():
    with offering("seq 200000 >&2") as mesh:
        mesh.client.call("run")
        texts = [line.text for line in mesh.logs]
    assert texts[:LOG_LINES] == [str(number + 1) for number in range(LOG_LINES)]
    assert len(texts) < 3 * LOG_LINES
    assert any("were left out of this log" in text for text in texts)
    assert texts[-END_LINES:] == [str(number + 1) for number in range(200000)[-END_LINES:]]


def test_the_end_of_one_endless_line_on_stderr_reaches_the_log():
    with offering("head -c 9000000 /dev/zero | tr '\\0' x >&2; echo ' failed' >&2") as mesh:
        mesh.client.call("run")
        texts = [line.text for line in mesh.logs]
    assert len(texts) < 2 * LOG_LINES
    assert "".join(texts[-2:]).endswith("failed")


@pytest.mark.parametrize(
    ("ending", "usd"), [("true", 0.25), ("exit 65", 0.25), ("kill -9 $$", 1.0)]
)
def test_the_reported_cost_is_charged_unless_the_command_was_killed(ending, usd):
    script = f"""echo '{{"usd": 0.25}}'; {ending}"""
    with offering(script, cost="usd", reserve={"usd": 1}, retries=0) as mesh:
        handle = mesh.client.options(budget={"usd": 5}).submit("run")
        handle.outcome()
        assert mesh.client.task(handle.id)["spent"]["usd"] == usd


def test_a_command_does_not_start_without_its_reservation(tmp_path):
    with offering("touch began", cost="usd", reserve={"usd": 1}, cwd=tmp_path) as mesh:
        with pytest.raises(TaskFailed, match="BudgetExceeded"):
            mesh.client.options(budget={"usd": 0.5}).call("run")
        mesh.finish()
    assert list(tmp_path.iterdir()) == []


def test_commands_bid_against_each_other():
    fixed, quoting = Agent("fixed"), Agent("quoting")
    fixed.add_command("run", "echo fixed", stdin="quote", bid=Bid(cost=50))
    quoting.add_command("run", "echo quoting", stdin="quote", quote="cat")
    with LocalMesh(peers=1, agents=[fixed, quoting], seed=1) as mesh:
        quotes = ["1", "500", '{"cost": 2, "confidence": 0.99}', "", "cheap"]
        winners = [mesh.client.call("run", quote=quote) for quote in quotes]
    assert winners == ["quoting", "fixed", "quoting", "fixed", "fixed"]


@pytest.mark.parametrize(
    ("store", "key"), [("out/", "out/{key}"), ("{name}s/{key}", "{key}s/in/{key}")]
)
def test_a_reaction_stores_its_output(store, key):
    with offering('echo "$MESH_KEY"; cat', on="in/", stdin="value", store=store) as mesh:
        mesh.client.board.put("in/{key}", {"a": 1})
        mesh.run_until(lambda: mesh.client.board.get(key))
        assert mesh.client.board.get(key) == 'in/{key}\n{"a": 1}'


def test_a_retry_delivers_its_changes_with_those_of_the_failed_attempt(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    repo = repository(tmp_path / "repo")
    script = 'cat > "try-$MESH_ATTEMPT"; [ "$MESH_ATTEMPT" = 2 ] && echo "$MESH_BASE"'
    with offering(script, clone=True, cwd=repo) as mesh:
        done = mesh.client.call("run", base="main", a=1)
        patch = mesh.client.blobs.get(done["patch"])
        error, task = failure_of(mesh, base="nothing")
    assert done["result"] == done["base"] == git(repo, "rev-parse", "main")
    assert (done["files"], git(repo, "status", "--short")) == (["try-1", "try-2"], "")
    assert unsaved(repo) == []
    git(repo, "apply", stdin=patch)
    assert json.loads((repo / "try-1").read_text()) == {"a": 1}
    assert (error.kind, task["attempts"]) == ("CommandRefused", 1)


@pytest.mark.parametrize(
    ("options", "complaint"),
    [
        ({"quote": "no-such-program"}, "no program 'no-such-program'"),
        ({"quote": "echo ${secret:key}"}, "put secrets into"),
        ({"cwd": "/no/such/folder"}, "no folder"),
        ({"bid": Bid(cost=1), "quote": "true"}, "not both"),
        ({"output": "yaml"}, "must be text, json or jsonl"),
        ({"output": "text", "result": "a"}, "text has no field"),
        ({"stdin": "a", "inputs": ["b"]}, "could not get 'b'"),
        ({"inputs": ["a-b"]}, "cannot name an input"),
        ({"cost": "usd"}, "use `reserve`"),
        ({"tokens": "usage", "reserve": {"usd": 1}}, "have no price"),
        ({"tokens": "usage", "reserve": {"usd": 1}, "prices": [1]}, "for a million tokens"),
        ({"model": "gpt-5"}, "name the field"),
        ({"store": "out/"}, "name its prefix"),
        ({"on": "in/", "store": "{key}/out"}, "would start the reaction"),
        ({"on": "in/", "stdin": "text"}, "inputs key and value"),
        ({"inline": True}, "cannot be inline"),
    ],
)
def test_a_mistake_is_refused_at_the_declaration(options, complaint):
    with pytest.raises(ValueError, match=complaint):
        Agent("shell").add_command("run", "true", **options)
