"""Every part of the worker protocol, and what it takes for a restricted worker to use it.

A new message, field of a call, kind of step or verb fails here until it has been classified.
`tests/system/processes/workers/test_restricted_workers.py` uses each grant from a real handler.
"""

import json
from collections import OrderedDict
from types import SimpleNamespace
from typing import get_args

import pytest
from msgspec.structs import replace

from mesh.definitions.topic_format import BoardChange, TopicEvent
from mesh.local import messages as local
from mesh.local import verbs as table
from mesh.local.grants import restricted_grant
from mesh.local.ipc.codec import encode_value
from mesh.runtime.access import submissions, verbs, worker_requests, worker_rights
from mesh.runtime.access.worker_requests import WorkerRequest
from mesh.runtime.remote.guard import CONTEXT_VERBS, WorkerGuard
from mesh.runtime.remote.limited_quotes import LimitedQuotes
from protocols.errors import Refused
from protocols.tasks import messages as steps

ITSELF = "It says nothing but how the worker is."
OWN_JOB = "The guard or the host accepts it only for a job that the worker was given."
FROM_WORKER = {
    **dict.fromkeys(("hello", "ping", "price", "health", "goodbye", "alive", "resize"), ITSELF),
    **dict.fromkeys(("park", "progress", "log", "waiting", "stuck", "recall"), OWN_JOB),
    **dict.fromkeys(("replayed", "cancel"), OWN_JOB),
    **dict.fromkeys(("ended", "part"), "Like OWN_JOB, and it may refer only to readable blobs."),
    **dict.fromkeys(("attach", "watch"), "No worker may send it."),
    "register": "DECLARATIONS", "bring": "JOBS", "submit": "CALLS", "keep": "STEPS", "ask": "VERBS",
}  # fmt: skip
TO_WORKER = {
    **dict.fromkeys(("welcome", "pong", "goodbye", "resume", "stop", "return", "overdue"), ITSELF),
    **dict.fromkeys(("refused", "accepted", "settled", "answer", "kept"), "It answers a request."),
    **dict.fromkeys(("attached", "event", "rival"), "No remote worker gets it."),
    "replay": "An operator has asked it to check a run of a skill that it hosts.",
    "run": "JOBS", "brought": "JOBS",
}  # fmt: skip

FREE, NEVER = None, "no grant allows that"
"""In the tables, any other text is the grant that the refusal has to name."""
OWN_POSTS = "only its own posts"
STEPS = {
    **dict.fromkeys(("note", "begin", "sleep", "receive", "close", "withdraw", "await"), FREE),
    **dict.fromkeys(("warn", "spend", "limit"), FREE),
    **dict.fromkeys(("memory", "release", "acquire", "steer", "peek"), "--actor-types"),
    "ask": "--asks finance", "call": NEVER, "rest": OWN_POSTS,
}  # fmt: skip
OWN_BLOBS = "there is no blob"
VERBS = {
    "board.status": ({}, "--board-read"),
    "board.get": ({"key": "hr/1"}, "--board-read"),
    "board.scan": ({"prefix": "hr/", "paged": True}, "--board-read"),
    "board.changes": ({"prefix": "hr/"}, "--board-read"),
    "board.search": ({"text": "salary"}, "--board-read"),
    "board.write": ({"edits": [{"key": "hr/1", "action": "delete"}]}, "--board-write"),
    "board.begin-update": ({"key": "hr/1"}, "--board-write"),
    "board.cancel-update": ({"key": "hr/1"}, "--board-write"),
    "publish": ({"topic": "orders", "events": []}, "--topics orders"),
    "contribute": ({"name": "risk", "value": 1}, "only for the entry of its own reaction"),
    "decide": ({"skill": "judge"}, "--calls judge"),
    "send": ({"task": "other", "name": "go"}, "only to its own tasks"),
    "blob.fetch": ({"blob": "0" * 64}, OWN_BLOBS),
    "blob.read": ({"blob": "0" * 64}, OWN_BLOBS),
    "blob.put": ({"holder": "put/other"}, "somebody else"),
    "blob.rm": ({"holder": "put/other"}, "somebody else"),
    "blob.ls": ({"all": True}, "leave that out"),
    "export": ({"task": "other"}, "not asked to replay"),
    **dict.fromkeys(("board.sql", "board.events", "strong"), ({}, NEVER)),
    "board.author": ({"key": "hr/1"}, "--board-read"),
    "feedback": ({"task": "other", "score": 1, "reviewer": ["mine", 1]}, "no such task"),
    "scores": ({"authors": ["judge"]}, "--calls judge"),
    "panel": ({"skill": "judge"}, "--calls judge"),
    "chain.post": ({"edits": [{"key": "hr/1", "value": 1}], "nonce": "n"}, "--board-write"),
    "chain.wait": ({"chain": "0" * 32}, OWN_POSTS),
    "chain.cancel": ({"chain": "0" * 32}, OWN_POSTS),
    "chain.catch-up": ({"key": "hr/1"}, "leave that out"),
}
CALLS = [
    ({"skill": "refund"}, "--calls refund"),
    ({"skill": "mesh.schedule"}, "schedules"),
    ({"skill": "mesh.people"}, "mesh.people"),
    ({"to": "peer-1"}, "choose a peer"),
    ({"priority": 1}, "raise a task's priority"),
    ({"retries": 1000}, "retries"),
]
DECLARATIONS = [
    ("other", {}, "the skill other"),
    ("a", {"actor": {"type": "t", "key": "k"}}, "the actor type t"),
    ("a", {"subscriptions": [{"topic": "t", "name": "a"}]}, "the subscription t:a"),
    ("a", {"reactions": [{"name": "a", "prefix": "hr/"}]}, "--board-read hr/"),
    ("a", {"reactions": [{"name": "a", "prefix": "docs/", "principal": "ada"}]}, "--principal ada"),
    ("a", {"reactions": [{"name": "a", "prefix": "docs/", "renamed_from": "b"}]}, "the reaction b"),
    ("a", {"reactions": [{"name": "a", "prefix": "docs/", "chain": {"priority": 1}}]}, "priority"),
]
CHANGE = BoardChange("a", "hr/1", "v", False, 1, b"")
JOBS = [
    ({"event": TopicEvent("t", "a", "1", 0, 0)}, "--subscriptions t:a"),
    ({"event": TopicEvent("hr", "a", "1", 0, 0, change=CHANGE)}, "--board-read hr/"),
    ({"workflow": local.WorkflowProgress(memory=b"\x80")}, "--actor-types"),
]
JOB = local.LocalJob(
    job=1, task="mine", attempt=1, skill="a", version="1", input=local.NIL, principal="ada"
)


def grant_of(*limit, **lists):
    return restricted_grant("partner", limit or ("a",), **lists)


def running(grant):
    guard = WorkerGuard("w", grant, LimitedQuotes(lambda *_: []))
    guard.sent(local.Run(jobs=[JOB]))
    return guard


def register(name="a", **options):
    skill = local.SkillDeclaration(name=name, input_schema=json.dumps({"x-mesh": options}))
    return local.Register(agent="x", skills=[skill])


def keep(kind, label="", role="finance"):
    return local.Keep(1, "mine", 1, "1", kind, label, encode_value(steps.Question("?", who=role)))


def call(skill="b", **fields):
    return local.Submit(1, skill, [local.NIL], parent="mine", attempt=1, **fields)


def tags(union):
    return {each.__struct_config__.tag for each in get_args(union)}


def test_everything_in_the_protocol_has_been_classified():
    assert (tags(local.FromLocal), tags(local.FromPeer)) == (set(FROM_WORKER), set(TO_WORKER))
    requested = (steps.SPEND, steps.LIMIT, steps.WARN, steps.WITHDRAW, steps.AWAIT, steps.PEEK)
    assert set(STEPS) == {*steps.STEP_KINDS, *requested} == {"call", *worker_rights.STEP_RULES}
    assert set(VERBS) == CONTEXT_VERBS - {"parts", "withdraw"}
    assert {it for it in VERBS if VERBS[it][1] != NEVER} == set(worker_requests.RULES) - {"parts"}
    assert set(worker_rights.HANDLERS_FIELDS) == set(submissions.CLOSED_FIELDS)


@pytest.mark.parametrize(("kind", "needed"), [*STEPS.items(), ("new", NEVER)])
def test_steps(kind, needed):
    if needed is FREE:
        assert running(grant_of()).screen(keep(kind))
        return
    with pytest.raises(Refused, match=needed):
        running(grant_of()).screen(keep(kind))
    guard = running(grant_of("a", "actor=t", roles=["finance"]))
    guard.screen(register(actor={"type": "t", "key": "k"}))
    assert needed in (NEVER, OWN_POSTS) or guard.screen(keep(kind))


def test_a_restricted_worker_may_ask_its_caller_and_has_its_own_rate_limits():
    guard = running(grant_of())
    assert guard.screen(keep("ask", role=""))
    assert guard.screen(keep("limit", "openai")).label == "~partner/openai"


def test_memory_cannot_be_written_with_the_end_of_an_attempt():
    end = local.JobEnd(job=1, status="ok", workflow=local.WorkflowReport(deferred=b"\x90"))
    (told,) = running(grant_of()).screen(local.Ended(ends=[end])).ends
    assert (told.status, told.error_kind, told.workflow) == ("failed", "Forbidden", None)


class Unknowing(WorkerRequest):
    """A request at a peer that has no task, and that must not be asked anything else."""

    async def ask_raw(self, verb, arguments):
        assert verb == "task", "the request has reached the services"
        raise Refused("UnknownTask", "no such task")


@pytest.mark.parametrize("verb", sorted({*table.VERBS, "new"} - {"parts", "withdraw"}))
async def test_verbs(verb, monkeypatch):
    async def none_is_readable(caller, action, blobs):
        return blobs

    async def ask():
        message = local.Ask(1, verb, encode_value(arguments), job=1)
        await verbs.answer(request, guard.screen(message), worker_requests.RULES)

    monkeypatch.setattr("mesh.runtime.access.blobs._ask_leader", none_is_readable)
    arguments, needed = VERBS.get(verb, ({}, "a worker may not use the request"))
    grant, blobs = grant_of(), SimpleNamespace(holders=lambda blob: ())
    access = SimpleNamespace(known={}, core=SimpleNamespace(tasks=None, blobs=blobs))
    guard = running(grant)
    use = SimpleNamespace(only_looks=False)
    request = Unknowing(
        SimpleNamespace(access=access, grant=grant, use=use, readable=OrderedDict()), guard, JOB
    )
    with pytest.raises(Refused, match=needed):
        await ask()


@pytest.mark.parametrize(("fields", "needed"), CALLS)
def test_calls(fields, needed):
    grant = grant_of(skills=["b", "mesh.*"])
    with pytest.raises(Refused, match=needed):
        worker_rights.restricted_call(grant, running(grant).screen(call(**fields)))


def test_a_call_keeps_its_parents_principal_and_shares_no_key_with_others():
    grant, sent = grant_of(skills=["b"]), call(keys=["k"], exclusive="x", places=["1"])
    made = worker_rights.restricted_call(grant, running(grant).screen(sent))
    assert made == replace(
        sent, principal="ada", depth=1, keys=["~partner/k"], exclusive="~partner/x"
    )


@pytest.mark.parametrize(("name", "options", "needed"), DECLARATIONS)
def test_declarations(name, options, needed):
    guard = running(grant_of(board_read=["docs/"]))
    assert guard.screen(register(reactions=[{"name": "a", "prefix": "docs/x"}]))
    with pytest.raises(Refused, match=needed):
        guard.screen(register(name, **options))


@pytest.mark.parametrize(("fields", "needed"), JOBS)
def test_jobs(fields, needed):
    job = replace(JOB, job=2, **fields)
    (end,) = running(grant_of(board_read=["docs/"])).withheld([JOB, job])
    assert (end.job, end.status, needed in end.error_message) == (2, "failed", True)
    guard = running(grant_of("a", "actor=t", "subscription=t:a", board_read=["hr/"]))
    guard.screen(register(actor={"type": "t", "key": "k"}))
    assert guard.withheld([job]) == []


@pytest.mark.parametrize("parent", ["mine", "another"])
async def test_a_restricted_worker_scores_its_own_calls_for_its_own_principal(parent, monkeypatch):
    class Scoring(WorkerRequest):
        async def ask_raw(self, verb, arguments):
            return encode_value({"parent": parent} if verb == "task" else arguments)

    monkeypatch.setattr("mesh.runtime.access.runs.sees", lambda grant, row: False)
    grant = grant_of()
    guard, use = running(grant), SimpleNamespace(charge=lambda count: None)
    caller = SimpleNamespace(access=SimpleNamespace(known={}), grant=grant, use=use)
    request = Scoring(caller, guard, JOB)
    request.verb, request.arguments = "feedback", VERBS["feedback"][0]
    if parent == "mine":
        assert (await worker_requests.RULES["feedback"].answer(request))[
            "principal"
        ] == grant.principal
    else:
        with pytest.raises(Refused, match="UnknownTask"):
            await worker_requests.RULES["feedback"].answer(request)
