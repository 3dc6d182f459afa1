"""What a token may submit. The core checks the actors, because it is what finds their keys."""

import msgspec
from msgspec.structs import replace

from mesh.definitions.limits import PEOPLE
from mesh.definitions.quantities import size_text
from mesh.local.grants import Grant
from mesh.local.messages import INPUT_LIMIT, Submit
from mesh.local.messages import Refused as RefusedMessage
from mesh.runtime.access.requests import Request, forbidden, ungranted
from mesh.runtime.access.scopes import prefix_of, scoped
from protocols.errors import Refused
from protocols.tasks.lifecycle.submission import KEY_LIMIT, InputRefused
from protocols.tasks.parameters import EXCLUSIVE_LIMIT
from protocols.tasks.state.schedule import SCHEDULE
from protocols.wire import encode

INPUTS_LIMIT = 1024
"""The tasks in one submission, or in one request to attach or to redrive."""
RETRIES_LIMIT = 25
"""The retries that a token may ask for. Its rate counts tasks, and not attempts."""
OPTIONS_BYTES, ALL_OPTIONS_BYTES = 32 * 1024, 6 * 1024 * 1024
"""The options of one submission, and all the copies that its tasks take to their leaders."""

FREE_FIELDS = frozenset({
    "request", "version", "weights_us", "strategy", "timeout_ms", "deadline_ms", "budget",
    "traceparent", "tracestate", "requires", "backoff", "homes", "terms", "local", "wait_ms",
    "tags", "detached", "is_version_implied", "script", "followed",
})  # fmt: skip
CHECKED_FIELDS = frozenset({
    "skill", "inputs", "keys", "to", "retries", "priority", "principal", "exclusive", "again",
    "awaited",
})  # fmt: skip
_PLAIN = msgspec.structs.asdict(Submit(request=0, skill="", inputs=[]))
CLOSED_FIELDS = {name: _PLAIN[name] for name in _PLAIN if name not in FREE_FIELDS | CHECKED_FIELDS}
"""All other fields, including those that are added later, must have these default values."""


def require_writer(grant: Grant) -> None:
    """Refuse a read-only token."""
    if grant.read_only:
        raise forbidden("change anything", "use a token that is not read-only")


def require_skill(grant: Grant, skill: str) -> None:
    """Refuse a skill that the token may not call, and the built-in ones for schedules or people."""
    if skill == SCHEDULE:
        raise forbidden("set up schedules, because they would outlive it", "ask an operator")
    if skill == PEOPLE or not grant.may_call(skill):
        what = f"use the skill {skill[:64]!r}"
        if grant.restricted and skill != PEOPLE:
            raise ungranted(what, f"--calls {skill[:64]}")
        raise forbidden(what, "use a token that names it")


def require_voting_skill(request: Request) -> None:
    """Refuse a token's vote on an actor's skill, or on the built-in ones for schedules or people.

    Such a vote would get around the token's rules for actors, schedules or questions.
    """
    skill, tasks = request.argument("skill", str), request.access.core.tasks
    if skill in (SCHEDULE, PEOPLE):
        raise forbidden(f"hold a vote on {skill!r}", "name a skill of an agent")
    if any(tasks.actor_of(skill, each) for each in ("", request.argument("version", str, ""))):
        raise forbidden(f"hold a vote on {skill[:64]!r}, which belongs to an actor", "call it")


def restricted(grant: Grant, submit: Submit) -> Submit:
    """Check that a token may make a submission, and return it with the token's principal.

    Its idempotency keys and its exclusive key get the principal's prefix.
    """
    require_writer(grant)
    require_skill(grant, submit.skill)
    for name, default in CLOSED_FIELDS.items():
        if getattr(submit, name) != default:
            raise forbidden(f"set `{name}`", "leave it out")
    principal = grant.principal
    if submit.principal not in ("", principal):
        raise forbidden(f"act for another principal than {principal!r}", "leave `principal` out")
    if (submit.to or submit.priority > 0) and not grant.all_runs:
        raise forbidden("choose a peer or raise a task's priority", "leave `to` and `priority` out")
    if submit.retries > RETRIES_LIMIT:
        raise forbidden(f"ask for more than {RETRIES_LIMIT} retries", "ask for fewer")
    require_few(max(len(submit.inputs), len(submit.keys)))
    _require_small(submit)
    return replace(
        submit,
        principal=principal,
        keys=[scoped(principal, key, KEY_LIMIT) for key in submit.keys],
        exclusive=submit.exclusive and scoped(principal, submit.exclusive, EXCLUSIVE_LIMIT),
        # A repeated submission skips this peer's checks, and only keys can make it one.
        again=submit.again and bool(submit.keys) and all(submit.keys),
        # The core takes a call that is both for a vote, and accepts it even on a full disk.
        awaited=submit.awaited and not submit.local,
    )


def _require_small(submit: Submit) -> None:
    """Check sizes here, because the core may forward a submission with keys without a check."""
    size = len(encode(replace(submit, inputs=[], keys=[], weights_us=[])))
    if size > OPTIONS_BYTES or size * len(submit.inputs) > ALL_OPTIONS_BYTES:
        raise Refused(
            "TooLarge",
            f"the options take {size_text(size)} for each task, and the limits are "
            f"{size_text(OPTIONS_BYTES)} for one task and {size_text(ALL_OPTIONS_BYTES)} for all: "
            "shorten them, or submit fewer together",
        )
    for index, each in enumerate(submit.inputs):
        if len(each) > INPUT_LIMIT:
            text = (
                f"an input can have at most {size_text(INPUT_LIMIT)}: put a blob, and pass its "
                "reference"
            )
            raise InputRefused(index, "TooLarge", text)


def require_few(count: int) -> None:
    """Refuse a request that names too many tasks."""
    if count > INPUTS_LIMIT:
        raise Refused("TooLarge", f"a request with a token can name at most {INPUTS_LIMIT} tasks")


def discreet(grant: Grant, refusal: RefusedMessage) -> RefusedMessage:
    """Return a refusal without what a token's holder must not learn from it.

    That is the names of other skills and the amount of other work. The principal's prefix is also
    taken off keys.
    """
    text = refusal.message.replace(prefix_of(grant.principal), "")
    if refusal.kind == "UnknownSkill":
        text = text.partition("; known: ")[0].partition("; did you mean ")[0]
    elif text.startswith("the queue is full"):
        text = "the queue is full: try again when some tasks have ended"
    return replace(refusal, message=text)
