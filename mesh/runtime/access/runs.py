"""Which tasks a token may see and steer.

A request about a task begins with a lookup. Another caller's task is then treated exactly like one
that the lookup has not found. A task that `face` hides is refused with the right that it needs.
"""

from typing import Any

import msgspec

from mesh.local.grants import Grant
from mesh.local.ipc.codec import encode_value
from mesh.local.messages import Answer, Attach, Attached, Cancel, SettledTask
from mesh.local.values.json_values import json_bytes
from mesh.local.values.sensitive import MASK
from mesh.runtime.access import face, messages
from mesh.runtime.access.blobs import hand_over
from mesh.runtime.access.masking import is_unmarked, marks_of, marks_of_task, masked_parts
from mesh.runtime.access.requests import KnownTask, Request, forbidden
from mesh.runtime.access.scopes import prefix_of, scoped
from mesh.runtime.access.submissions import require_few, require_skill, require_writer
from mesh.runtime.local_server.refusals import unknown_task
from mesh.runtime.local_server.tasks.outcomes import KEEPER_S, RETRY_S, RETURN_S
from mesh.runtime.local_server.views.core_views import TOKEN_MARK
from protocols.errors import Refused
from protocols.tasks.ids import drawn_hint
from protocols.tasks.lifecycle.submission import KEY_LIMIT
from protocols.tasks.messages import ASK, DONE, Selection
from protocols.tasks.routing.locator import UNKNOWN_KEEPER
from protocols.tasks.skills.sensitive_schemas import ALL_MARKED, SENSITIVE_VALUE
from protocols.tasks.skills.sensitive_votes import vote_in
from protocols.tasks.state.schedule import SCHEDULE
from protocols.wire import NAME_LIMIT

Row = dict[str, Any]
LISTED_LIMIT = 1000
"""The tasks on one page, and in one redrive of all of a principal's dead letters."""
FILLING_PAGES, FILLING_TASKS = 8, 100
"""How many pages, of at least how many tasks, are read to fill one page with a token's own runs."""


def sees(grant: Grant, row: Row) -> bool:
    """Return whether a token may see a task or a question, as its principal's or with all runs.

    Inside an actor's turn, the token must also be allowed to address that actor. A run can call an
    actor that its caller may not address. That turn has the run's principal, but its steps and its
    descendants show the actor's memory.
    """
    actor = row["actor"] or row.get("inside")  # A question's `actor` covers both.
    is_own = row["principal"] == grant.principal
    return grant.all_runs or (is_own and (not actor or grant.may_address(*actor.values())))


def _foreign_skill(grant: Grant, row: Row) -> str:
    return "" if row["principal"] == grant.principal else str(row["skill"])


def _shown(request: Request, row: Row) -> Row:
    """Return a task with its keys as its caller gave them, and without the load of the peers."""
    grant = request.grant
    is_unknown = marks_of(request.access, _foreign_skill(grant, row)) == ALL_MARKED
    if is_unknown and row.get("result") is not None:
        row["result"] = MASK
    for name in ("key", "exclusive"):
        row[name] = row[name] and row[name].removeprefix(prefix_of(grant.principal))
    if "cause" in row and not grant.all_runs:
        del row["cause"], row["written"]  # They name keys and runs that the token may not see.
    if not grant.all_runs:
        row.pop("by_agent", None)  # It names keys too, and the rivals that have quoted.
    if "lots" in row and not grant.all_runs:
        row |= {"lots": [], "claims": [], "breakers": [], "troubles": []}
        row["history"] = [{**attempt, "award": None} for attempt in row["history"]]
    return row


def _known(request: Request, row: Row) -> KnownTask:
    key = row["key"] or ""
    is_private = not key or drawn_hint(key) or key.startswith(prefix_of(request.grant.principal))
    is_child = bool(row["parent"] or row["called_by"])
    is_shared = is_child and bool(key or (row["stands_for"] and not row["actor"]))
    known = KnownTask(
        row["skill"].rpartition("@")[0],
        is_child,
        is_shared,
        _foreign_skill(request.grant, row),
        "inherits_sensitive" in row,
        face.is_inner(request.grant, row),
    )
    if is_private:  # Another principal may use any other key once this task is forgotten.
        request.access.remember(request.grant.id, row["task"], known)
    return known


async def _sees_task(request: Request, row: Row) -> bool:
    """Return `sees`. A shared child's stand-in records no actor, so its parent decides."""
    if not sees(request.grant, row):
        return False
    if request.grant.all_runs or row["actor"] or not row["stands_for"]:
        return True
    return await _find(request, row["parent"]) is not None


async def _find(request: Request, task: str) -> KnownTask | None:
    """Return a task, or None if it does not exist or the token does not see it."""
    if (known := request.access.known.get((request.grant.id, task))) is not None:
        return _unless_inner(known)
    try:
        row = await request.ask("task", {"task": task})
    except Refused as refused:
        if refused.kind != "UnknownTask":
            raise
        return None
    return _unless_inner(_known(request, row)) if await _sees_task(request, row) else None


def _unless_inner(known: KnownTask) -> KnownTask:
    if known.is_inner:
        raise face.needs_steps("see or steer a task that is not its own run of one of its skills")
    return known


async def _named_task(request: Request) -> KnownTask:
    task = request.argument("task", str)
    if (known := await _find(request, task)) is None:
        raise unknown_task(task)
    return known


def _require_use(grant: Grant, known: KnownTask) -> None:
    """Refuse to steer a task, or to give its unmasked result, unless the token has its skill."""
    if not grant.all_runs:
        require_skill(grant, known.skill)


def _require_run(grant: Grant, known: KnownTask, action: str) -> None:
    """Refuse to act on one step of a workflow, such as its payment, without the rest."""
    if known.is_child and not grant.all_runs:
        raise forbidden(f"{action} a task inside a run", f"{action} the run itself")
    _require_use(grant, known)


async def look_up(request: Request) -> Any:
    """Return a task for ``task`` or ``why``, without the parts that the token may not see."""
    task, grant = request.argument("task", str), request.grant
    row = await request.pass_on()
    if not await _sees_task(request, row):
        raise unknown_task(task)
    if grant.may_call(_unless_inner(_known(request, row)).skill):
        await hand_over(request.caller, encode_value(row["result"]))
    return _shown(request, row)


async def steps(request: Request) -> Any:
    """Return the steps of a task. The public face has only the questions that it has answered."""
    await _named_task(request)
    if not face.applies(request.grant):
        return await request.ask_raw(request.verb, request.arguments)
    if request.argument("place", str, ""):
        try:
            page = await request.pass_on()
        except Refused as refused:
            if refused.kind != "UnknownStep":  # A place may be made of a step's key.
                raise
        else:
            if all(has_answered(request.grant, step) for step in page["steps"]) and page["steps"]:
                return page
    raise face.needs_steps("read the steps of a run")


def has_answered(grant: Grant, step: Row) -> bool:
    """Return whether a step is a question that the token's person has answered with a token."""
    by = step["by"] or ""
    return step["kind"] == ASK and TOKEN_MARK in by and by.rpartition("@")[0] == grant.person


async def results(request: Request) -> Any:
    """Return the outcome or the stream of a task that the token may see, even across a failover."""
    waits, begun = request.access.waits, request.access.waits.time()
    known = KnownTask("")
    while True:
        try:
            known = await _named_task(request)
            _require_use(request.grant, known)
            break
        except Refused as refused:
            if request.verb == "parts" and refused.retry_after_ns is not None:
                await waits.sleep(RETRY_S)
                return None
            if waits.time() - begun >= _patience_s(request, refused):
                raise
        await waits.sleep(RETRY_S)
    if request.verb == "outcome":
        request.arguments["principal"] = request.grant.principal
    value = await request.ask_raw(request.verb, request.arguments)
    if known.foreign_skill and request.verb == "outcome":
        end = msgspec.msgpack.decode(value, type=SettledTask)
        if end.state == DONE:
            return await _foreign_outcome(request, end)
    elif schema := marks_of_task(request.access, known):
        return masked_parts(value, schema)
    await hand_over(request.caller, value)
    return msgspec.msgpack.decode(value, type=SettledTask) if request.verb == "outcome" else value


async def _foreign_outcome(request: Request, end: SettledTask) -> SettledTask:
    """Return the end of another principal's task with the result that ``task`` shows of it."""
    row: Row = {}
    while not row:
        try:
            row = await request.ask("task", {"task": request.argument("task", str)})
        except Refused as refused:
            if refused.retry_after_ns is None:
                raise
            await request.access.waits.sleep(RETRY_S)
    if row["state"] != DONE:  # It was forgotten meanwhile, and a new task has its key.
        raise unknown_task(end.task)
    end = msgspec.structs.replace(end, value=encode_value(_shown(request, row)["result"]))
    await hand_over(request.caller, end.value)
    return end


def _patience_s(request: Request, refused: Refused) -> float:
    """Return how long a lookup is repeated after this refusal, as `OutcomeService` would."""
    is_again = request.argument("again", bool, False)
    if refused.retry_after_ns is None:
        return RETURN_S if is_again and refused.kind == "UnknownTask" else 0
    return KEEPER_S if UNKNOWN_KEEPER in refused.message and not is_again else float("inf")


async def attach(request: Request, message: Attach) -> Attached:
    """Subscribe to the outcomes of tasks. Those that the token cannot see count as unknown."""
    require_few(len(message.tasks))
    own = []
    for task in message.tasks:
        if (known := await _find(request, task)) is not None:
            _require_use(request.grant, known)
            if marks_of_task(request.access, known):
                what = "attach to another principal's task with a sensitive result"
                raise forbidden(what, "ask for its `outcome`, which is masked")
            own.append(task)
    found = set(own)
    if own:
        found -= set((await request.send(Attach(request=0, tasks=own))).unknown)
    return Attached(request=0, unknown=[task for task in message.tasks if task not in found])


async def cancel(request: Request, message: Cancel) -> Any:
    """Cancel one of the token's runs."""
    require_writer(request.grant)
    if message.force and not request.grant.all_runs:
        raise forbidden("skip the undo steps of a run", "cancel it without `force`")
    request.outlives_caller = True
    if (known := await _find(request, message.task)) is None:
        return Answer(request=0, value=encode_value({"task": message.task, "state": ""}))
    _require_run(request.grant, known, "cancel")
    return await request.send(message)


async def send(request: Request) -> Any:
    """Send a message that the token has a right to, or that a task which it may steer takes."""
    run = await messages.receiver_of(request)
    if run is None or not messages.is_granted(request, run):
        await _require_addressee(request)
        if run is not None:
            messages.require_declared(request, run)
    key = scoped(request.grant.principal, request.argument("key", str, ""), KEY_LIMIT)
    request.caller.use.charge(1)
    return await request.pass_on(key=key)


async def _require_addressee(request: Request) -> None:
    """Refuse a message unless the token may see its task, and use that task's skill."""
    grant, known = request.grant, await _named_task(request)
    _require_use(grant, known)
    if known.is_shared and not grant.all_runs:
        raise forbidden("send to a task that other runs may share", "send to the run itself")
    if known.skill == SCHEDULE and request.argument("name", str) == "edit":
        require_skill(grant, SCHEDULE)


async def feedback(request: Request) -> Any:
    """Score a task that the token may see, in the name of the token's person and principal."""
    grant = request.grant
    known = await _named_task(request)
    if request.argument("principal", str, "") not in ("", grant.principal):
        raise forbidden("score for another principal", "leave out the principal")
    request.caller.use.charge(1)
    scored = await request.pass_on(by=grant.person, principal=grant.principal)
    if face.applies(grant):  # The score may have gone to a child.
        scored |= {"task": request.argument("task", str), "skill": known.skill}
    return scored


async def fork(request: Request) -> Any:
    """Fork a run, if the token may see the run and call its skill."""
    require_skill(request.grant, (await _named_task(request)).skill)
    key = scoped(request.grant.principal, request.argument("key", str), NAME_LIMIT)
    request.caller.use.charge(1)
    return await request.pass_on(key=key, user=request.caller.link.user)


async def export(request: Request) -> Any:
    """Return a page of a run's history, but refuse if that could reveal sensitive values."""
    refusal = forbidden("export sensitive values", "export the run on a peer's host")
    if request.argument("sensitive", bool, False):
        raise refusal
    page = await request.pass_on()
    # The leader refuses only for the marks of the skills that it knows.
    known = await _named_task(request)
    marked = (each["fingerprint"].encode().startswith(SENSITIVE_VALUE) for each in page["steps"])
    if known.foreign_skill and (marks_of_task(request.access, known) or any(marked)):
        raise refusal
    votes = (vote_in(each["value"]) for each in page["steps"] if each["label"] == "decide")
    if not all(is_unmarked(request.access, *it.name_and_version) for it in votes if it):
        raise refusal  # The step has the certificate, which a token does not get either.
    return page


async def listed(request: Request) -> Any:
    """List the tasks that the token may see."""
    grant, only = request.grant, request.argument("only", Selection, Selection())
    own_key = scoped(grant.principal, only.key, KEY_LIMIT)
    page = await _page(request, request.arguments, msgspec.structs.replace(only, key=own_key))
    if only.key and not page["tasks"]:  # Handlers and local clients store their keys unchanged.
        page = await _page(request, request.arguments, only)
    page["tasks"] = [_shown(request, row) for row in page["tasks"]]
    return page if request.argument("everywhere", bool, False) else page["tasks"]


async def _page(request: Request, arguments: Row, only: Selection) -> Row:
    grant, page = request.grant, Row()
    arguments = arguments | {"everywhere": True, "only": only}
    if grant.all_runs:
        return Row(await request.ask("tasks", arguments))
    if only.run and face.applies(grant):
        raise face.needs_steps("list the tasks inside a run")
    if only.principal in ("", grant.principal) and (not only.run or await _find(request, only.run)):
        only = msgspec.structs.replace(only, principal=grant.principal)
        limit = min(LISTED_LIMIT, request.argument("limit", int, arguments.get("limit", 100)))
        wanted = arguments | {"only": only, "limit": limit}
        page = await (
            _runs(request, wanted) if face.applies(grant) else request.ask("tasks", wanted)
        )
    return {
        "tasks": [row for row in page.get("tasks", ()) if sees(grant, row)],
        # A leader may estimate what is left from the counts of everybody's tasks.
        "left": min(1, page.get("left", 0)),
        **{name: page.get(name) for name in ("next", "unsearched_before")},
        **{name: page.get(name, []) for name in ("silent", "unavailable")},
    }


async def _runs(request: Request, wanted: Row) -> Row:
    """Return a page without inner tasks, whose cursor does not tell whether there are any."""
    grant, limit, found = request.grant, wanted["limit"], list[Row]()
    only, size = msgspec.structs.replace(wanted["only"], roots=True), limit + (limit > 0)
    page: Row = {}
    for _ in range(FILLING_PAGES):
        page = await request.ask("tasks", wanted | {"only": only, "limit": size})
        for row in page["tasks"]:
            is_run = sees(grant, row) and not face.is_inner(grant, row)
            if is_run and await _shows_text(request, row, only.text):
                found.append(row)
        if len(found) > limit:
            last = [found[limit - 1][name] for name in ("accepted_ns", "task")]
            return {
                **page,
                "tasks": found[:limit],
                "left": 1,
                "next": last,
                "unsearched_before": None,
            }
        if not page["next"] or page["unsearched_before"] or page["silent"] or page["unavailable"]:
            break
        only = msgspec.structs.replace(only, before=tuple(page["next"]))
        size = max(size, FILLING_TASKS)
    return page | {"tasks": found}


async def _shows_text(request: Request, row: Row, text: str) -> bool:
    """Return False if a search has found its text only in the withheld part of a run's error."""
    text, error = text.casefold(), row["error"]
    if not (text and error and text in "{kind}: {message}".format_map(error).casefold()):
        return True
    try:
        run = face.TASK(await request.ask("why", {"task": row["task"]}))
    except Refused as refused:
        if refused.kind != "UnknownTask":
            raise
        return False
    words = [run[name] or "" for name in ("task", "key", "skill", "progress")]
    words += ["{kind}: {message}".format_map(run["error"])] if run["error"] else []
    words += [json_bytes(run[name]).decode() for name in ("input", "result")]
    return any(text in each.casefold() for each in words)


async def redrive(request: Request) -> Any:
    """Redrive dead letters, but only runs that the token may see and whose skill it may call."""
    grant, named = request.grant, request.argument("tasks", list[str], [])
    require_few(len(named))
    if grant.all_runs:
        request.caller.use.charge(len(named) or 1)
        return await request.pass_on()
    if request.argument("raise_budget", bool, False):
        raise forbidden("raise a budget", "ask an operator")
    if request.arguments.get("repeat") is not None:
        raise forbidden("decide about work whose outcome is unknown", "ask an operator")
    skill = request.argument("skill", str, "")
    if bool(named) + bool(skill) + request.argument("all", bool, False) != 1:
        raise Refused("InvalidInput", "specify exactly one of `tasks`, `skill` and `all`")
    told: Row = {"redriven": [], "refused": [], "more": False, "silent": [], "unavailable": []}
    own = [] if named else await _dead_letters(request, skill, told)
    for task in named:
        if (known := await _find(request, task)) is None:
            reason = unknown_task(task).message
            told["refused"].append({"task": task, "reason": reason, "outcome_unknown": False})
        else:
            _require_run(grant, known, "redrive")
            own.append(task)
    if own:
        request.caller.use.charge(len(own))
        done = await request.ask("redrive", {"tasks": own})
        for name in ("redriven", "refused", "silent", "unavailable"):
            told[name] += [each for each in done[name] if each not in told[name]]
    return told


async def _dead_letters(request: Request, skill: str, told: Row) -> list[str]:
    """Return the runs to redrive, and note in `told` what the list lacks."""
    kinds: list[Row] = [{"states": ["dead"]}]
    if request.argument("failed", bool, False):
        kinds.append({"states": ["failed"], "workflows": True})
    named, at, _ = skill.partition("@")
    rows = []
    for kind in kinds:
        wanted = kind | {"limit": LISTED_LIMIT // len(kinds)}
        page = await _page(request, wanted, Selection(roots=True, skill=named))
        rows += [row for row in page["tasks"] if not at or row["skill"] == skill]
        told["more"] |= bool(page["next"])
        for name in ("silent", "unavailable"):
            told[name] = sorted({*told[name], *page[name]})
    known = {row["task"]: _known(request, row) for row in rows}
    may_call = request.grant.may_call
    return [task for task, each in known.items() if may_call(each.skill) and not each.is_child]
