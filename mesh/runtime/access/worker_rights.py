"""What a worker's token lets it declare, record, call and be given. There is no I/O here.

Its requests have the rules of `worker_requests`. See docs/design/trust.md.

For a restricted worker, the principal and the owner come from the task, and the token's budget is
added to the task's. The token's own principal scopes its keys, blobs and rate limits.

The parts of a restricted worker's traffic are checked in these places:

- Declarations, each kind of step, and the jobs that it is sent: `access/worker_rights.py`, from the
  guard of every worker.
- Calls and requests: `access/worker_requests.py`. They reach the services on a `TokenLink`.
- The actors that a call addresses: The parent's leader, which gets them in `StepsWanted` with the
  token's budget.
- References to blobs in its calls, steps, parts and results: `access/worker_requests.py`. Later
  messages wait while one is looked up.
- The chains that it follows: The end of a chain's id is a hash of the rest and of the poster's
  principal.
- Quotes, for any token with a hosting limit: `remote/limited_quotes.py`.

Each table refuses what it does not list. `tests/behaviour/access/test_restricted_workers.py` fails
until a new message, verb, kind of step or field of a call has been classified.
"""

from collections.abc import Callable
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from mesh.local import messages as local
from mesh.local.grants import Grant
from mesh.local.requests.board_requests import full_prefix
from mesh.runtime.access.requests import forbidden, ungranted
from mesh.runtime.access.scopes import scoped
from mesh.runtime.access.submissions import CLOSED_FIELDS, restricted
from mesh.runtime.local_server.data.board import spellings
from mesh.runtime.local_server.data.chains import is_posted_by
from protocols.errors import Refused
from protocols.hosting import allows_subscription
from protocols.tasks import messages as steps
from protocols.tasks.bounds import ReactionTerms, SubscriptionTerms
from protocols.tasks.causes import TOPIC
from protocols.tasks.rows.tables import UNREADABLE
from protocols.tasks.skill_specs import SkillSpec, reactions_in, subscriptions_in
from protocols.wire import NAME_LIMIT

HANDLERS_FIELDS = (
    "parent", "attempt", "depth", "space", "places", "fresh", "fingerprints", "is_one_way", "spans",
    "states_priority", "own_entry", "shared_key",
)  # fmt: skip
"""The fields of a call that a restricted worker may set, although a caller's token may not."""


class _Named(msgspec.Struct):
    principal: str = ""


def check_declaration(grant: Grant, spec: SkillSpec) -> None:
    """Refuse a worker's skill if its reactions or subscriptions exceed the worker's token.

    A token with a hosting limit cannot name another principal. A restricted one also cannot raise a
    priority, or react to keys that it may not read.
    """
    reactions = reactions_in(spec)
    declared: list[ReactionTerms | SubscriptionTerms] = [*reactions, *subscriptions_in(spec)]
    for each in declared:
        require_principal(grant, each.principal, f"declare {each.name}")
        if grant.restricted and (each.chain.priority or 0) > 0:
            raise forbidden(f"raise the priority of {each.name}", "leave `priority` out")
    for reaction in reactions if grant.restricted else ():
        if not _may_read(grant, reaction.prefix):
            what = f"declare {reaction.name}, which reacts to {reaction.prefix!r}"
            raise ungranted(what, f"--board-read {reaction.prefix.rpartition('/')[0]}/")


def require_principal(grant: Grant, principal: str, what: str) -> None:
    """Refuse a principal other than the token's own, if the token limits the worker's skills."""
    if grant.workers and principal not in ("", grant.principal):
        raise ungranted(f"{what} for the principal {principal!r}", f"--principal {principal}")


def check_schedule(grant: Grant, fields: msgspec.Raw) -> None:
    """Refuse a schedule or an edit that names a principal for which this worker may not act."""
    with suppress(*UNREADABLE):  # The leader refuses those.
        principal = msgspec.msgpack.decode(fields, type=_Named).principal
        require_principal(grant, principal[:NAME_LIMIT], "run a schedule")


def restricted_call(grant: Grant, call: local.Submit) -> local.Submit:
    """Check a handler's call by the rules for callers' tokens, keeping its parent's principal."""
    as_callers = replace(call, principal="", **{it: CLOSED_FIELDS[it] for it in HANDLERS_FIELDS})
    kept = {name: getattr(call, name) for name in ("principal", *HANDLERS_FIELDS)}
    return replace(restricted(grant, as_callers), **kept)


def _of_its_run(grant: Grant, step: local.Keep, is_actor: bool) -> local.Keep:
    return step


def _of_its_actor(grant: Grant, step: local.Keep, is_actor: bool) -> local.Keep:
    if not is_actor:
        raise not_its_actor()
    return step


def _question(grant: Grant, step: local.Keep, is_actor: bool) -> local.Keep:
    try:
        role = msgspec.msgpack.decode(step.body, type=steps.Question).who
    except UNREADABLE as error:
        raise Refused("InvalidStep", f"the question cannot be read: {error}") from None
    if role and role not in grant.roles:
        raise ungranted(f"ask the role {role!r}", f"--asks {role}")
    return step


def _chain(grant: Grant, step: local.Keep, is_actor: bool) -> local.Keep:
    require_poster(grant, step.label)
    return step


def require_poster(grant: Grant, chain: str) -> None:
    """Refuse a chain that no worker of this token's principal has posted.

    A chain's owner cannot show that, because the owner is the caller of the worker's task.
    """
    if not is_posted_by(chain, grant.principal):
        raise forbidden("wait for or cancel this chain", "it may follow only its own posts")


def _rate_limit(grant: Grant, step: local.Keep, is_actor: bool) -> local.Keep:
    """Give it rate limits of its own, so that it cannot use up those of others."""
    return replace(step, label=scoped(grant.principal, step.label, NAME_LIMIT))


STEP_RULES: dict[str, Callable[[Grant, local.Keep, bool], local.Keep]] = {
    **dict.fromkeys(
        (steps.NOTE, steps.BEGIN, steps.SLEEP, steps.RECEIVE, steps.CLOSE), _of_its_run
    ),
    **dict.fromkeys((steps.SPEND, steps.WITHDRAW, steps.AWAIT, steps.WARN), _of_its_run),
    **dict.fromkeys((steps.MEMORY, steps.RELEASE, steps.ACQUIRE, steps.STEER), _of_its_actor),
    steps.PEEK: _of_its_actor,
    steps.ASK: _question,
    steps.REST: _chain,
    steps.LIMIT: _rate_limit,
}
"""The kinds of steps that a restricted worker may record. Any other is forbidden."""


def restricted_step(grant: Grant, step: local.Keep, *, is_actor: bool) -> local.Keep:
    """Return a step as a restricted worker may record it, or raise `Refused`.

    `is_actor` says whether the worker has declared the skill as an actor's.
    """
    if (rule := STEP_RULES.get(step.kind)) is None:
        raise forbidden(f"record a step of the kind {step.kind[:32]!r}", "no grant allows that")
    return rule(grant, step, is_actor)


def check_job(grant: Grant, job: local.LocalJob, *, is_actor: bool) -> None:
    """Refuse a job whose input comes from where a restricted worker may not read.

    Another host, or an earlier one, may have declared the same skill with more.
    """
    if job.workflow is not None and job.workflow.memory and not is_actor:
        raise not_its_actor()
    if (event := job.event) is None:
        return
    if event.change is not None:
        if not _may_read(grant, key := event.change.key):
            # The refusal is sent to the task's readers, and not to the worker.
            raise ungranted(f"be given the entry {key!r}", f"--board-read {key.partition('/')[0]}/")
    elif not allows_subscription(grant.workers or (), event.topic, event.subscription):
        option = f"--subscriptions {event.topic}:{event.subscription}"
        raise ungranted(f"be given the events of {event.topic!r}", option)


def restricted_end(grant: Grant, end: local.JobEnd) -> local.JobEnd:
    """Remove from a job's report the keys and topics that the token may not write to.

    This matters because a join reads the keys that are reported.
    """
    prefixes = tuple(each for prefix in grant.board_write or () for each in spellings(prefix))

    def is_granted(target: tuple[str, str]) -> bool:
        kind, name = target
        return grant.may_publish(name) if kind == TOPIC else full_prefix(name).startswith(prefixes)

    written, more = (tuple(filter(is_granted, it)) for it in (end.written, end.more_written))
    return replace(end, written=written, more_written=more)


def not_its_actor() -> Refused:
    """Return the refusal of an actor's memory to a worker that has not declared that actor."""
    return ungranted("use the memory of an actor that it has not declared", "--actor-types TYPE")


def _may_read(grant: Grant, key: str) -> bool:
    return any(key.startswith(spellings(prefix)) for prefix in grant.board_read or ())
