"""The `board strong` commands: keys, transactions and leases of the strong board."""

import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated, Any

import typer

from mesh.cli.inputs.arguments import json_given
from mesh.cli.terminal.options import DirOption, JsonOption, duration_option
from mesh.cli.terminal.output import (
    FAILED,
    TIMED_OUT,
    USAGE,
    fail,
    json_text,
    print_json,
    print_line,
    print_value,
    say,
)
from mesh.cli.terminal.target import connect

if TYPE_CHECKING:
    from mesh.local.generated.strong import StrongBoard
    from mesh.local.requests.strong_requests import Grant, Holding, Transaction

STATUSES = {"InvalidInput": USAGE, "TooLarge": USAGE, "OutcomeUnknown": TIMED_OUT}
"""Exit statuses of refusals, where it is not 1."""
WHY_NOT = {
    "changed": "a key does not have the expected value",
    "ended": "a lease has ended",
    "full": "the strong board is full; delete what is not needed",
}

KeyArgument = Annotated[str, typer.Argument(metavar="KEY", help="A key of the strong board.")]
NameArgument = Annotated[str, typer.Argument(metavar="NAME", help="The name of the lease.")]
TokenArgument = Annotated[int, typer.Argument(metavar="TOKEN", help="The lease's fencing token.")]
ParseOption = Annotated[bool, typer.Option("--parse", help="Parse VALUE and --expected as JSON.")]
ExpectedOption = Annotated[
    str | None,
    typer.Option(
        "--expected",
        metavar="V",
        help="Make the change only if the key has this value (compare-and-set).",
    ),
]
TtlOption = Annotated[
    float,
    duration_option("--ttl", "The time until the lease expires.", least=0.001, most=86400),
]


def get(key: KeyArgument, at: DirOption = None, as_json: JsonOption = False) -> None:
    """Print the value of a key. The read reflects every write that was committed before it.

    Exits with status 1 if the key does not exist.

    Notes:
        --json prints `{"key", "value"}`.
    """
    value = _asked(at, lambda board: board.get(key))
    if as_json:
        print_json({"key": key, "value": value})
    elif value is not None:
        print_value(value)
    else:
        say(f"mesh: there is no entry at {key}")
    if value is None:
        raise SystemExit(FAILED)


def set_key(
    key: KeyArgument,
    value: Annotated[
        str, typer.Argument(metavar="VALUE", help="The value, as text, or as JSON with --parse.")
    ],
    expected: ExpectedOption = None,
    absent: Annotated[
        bool, typer.Option("--absent", help="Set the key only if it does not exist.")
    ] = False,
    parse: ParseOption = False,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Set a key, optionally only if it has an expected value.

    Exits with status 1 if the condition of --expected or --absent is not met.

    Notes:
        --json prints `{"done", "reason", "version", "values"}`.
    """
    if absent and expected is not None:
        raise typer.BadParameter(
            "a key cannot both be absent and have an expected value", param_hint="--absent"
        )
    checks = {key: None} if absent else _checks(key, expected, parse)
    writes = {key: _value(value, parse)}
    _tell(_asked(at, lambda board: board.transaction(checks=checks, writes=writes)), as_json)


def delete(
    key: KeyArgument,
    expected: ExpectedOption = None,
    parse: ParseOption = False,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Delete a key, optionally only if it has an expected value.

    Exits with status 1 if the key does not have the --expected value.

    Notes:
        --json prints `{"done", "reason", "version", "values"}`.
    """
    checks = _checks(key, expected, parse)
    _tell(_asked(at, lambda board: board.transaction(checks=checks, writes={key: None})), as_json)


def transact(
    parts: Annotated[
        str, typer.Argument(metavar="JSON", help='{"checks": {}, "writes": {}, "reads": []}')
    ],
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Check, write and read several keys in one atomic transaction.

    A value of null stands for a key that does not exist. If a check fails, nothing is changed and
    the command exits with status 1.

    Notes:
        --json prints `{"done", "reason", "version", "values"}`.
    """
    wanted = json_given(parts, "JSON")
    known = {"checks": dict, "writes": dict, "reads": list}
    is_object = isinstance(wanted, dict) and not wanted.keys() - known.keys()
    if not is_object or not all(isinstance(each, known[name]) for name, each in wanted.items()):
        raise typer.BadParameter(
            "expected an object with only checks (an object), writes (an object) and reads (a "
            "list)",
            param_hint="JSON",
        )
    _tell(_asked(at, lambda board: board.transaction(**wanted)), as_json)


def lease(
    name: NameArgument,
    ttl: TtlOption = 30.0,
    holder: Annotated[
        str, typer.Option("--holder", help="A name for the lease's holder, for display only.")
    ] = "",
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Acquire a lease, and print its fencing token.

    Exits with status 1 if the lease is already held.

    Notes:
        --json prints `{"name", "token", "seconds", "held": null or {"holder", "token", "seconds",
        "until"}}`, and `"stale": true` for a stale grant.
    """

    def take(board: "StrongBoard") -> "tuple[Grant | None, Holding | None]":
        grant = board.lease(name, ttl=ttl, holder=holder)
        return grant, board.held(name) if grant is None else None

    grant, holding = _asked(at, take)
    why_not = f"{name} was held a moment ago" if holding is None else _in_words(holding)
    _tell_grant(name, grant, why_not, as_json, holding)


def held(name: NameArgument, at: DirOption = None, as_json: JsonOption = False) -> None:
    """Print who holds a lease, and until when.

    Exits with status 1 if nobody holds it.

    Notes:
        --json prints `{"name", "held"}`.
    """
    holding = _asked(at, lambda board: board.held(name))
    if as_json:
        print_json({"name": name, "held": _row(holding)})
    elif holding is not None:
        print_line(_in_words(holding))
    else:
        say(f"mesh: nobody holds {name}")
    if holding is None:
        raise SystemExit(FAILED)


def renew(
    name: NameArgument,
    token: TokenArgument,
    ttl: TtlOption = 30.0,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Extend a lease.

    Exits with status 1 if the lease has already ended.

    Notes:
        --json prints `{"name", "token", "seconds", "held": null or {"holder", "token", "seconds",
        "until"}}`, and `"stale": true` for a stale grant.
    """
    grant = _asked(at, lambda board: board.renew(_grant(name, token), ttl=ttl))
    _tell_grant(name, grant, f"that lease of {name} has ended", as_json)


def release(
    name: NameArgument, token: TokenArgument, at: DirOption = None, as_json: JsonOption = False
) -> None:
    """Release a lease.

    Exits with status 1 if the lease has already ended.

    Notes:
        --json prints `{"name", "done"}`.
    """
    done = _asked(at, lambda board: board.release(_grant(name, token)))
    if as_json:
        print_json({"name": name, "done": done})
    elif not done:
        say(f"mesh: that lease of {name} had ended")
    if not done:
        raise SystemExit(FAILED)


def _asked(at: Any, ask: "Callable[[StrongBoard], Any]") -> Any:
    from mesh.client import Refused

    with connect(at) as client:
        try:
            return ask(client.board.strong)
        except Refused as error:
            fail(error.message, STATUSES.get(error.kind, FAILED))


def _tell(done: "Transaction", as_json: bool) -> None:
    if as_json:
        print_json(
            {
                "done": done.done,
                "reason": done.reason,
                "version": done.version,
                "values": done.values,
            }
        )
    else:
        for key, value in done.values.items():
            print_line(f"{key}  {json_text(value)}")
        if not done:
            say(f"mesh: nothing was changed: {WHY_NOT.get(done.reason, done.reason)}")
    if not done:
        raise SystemExit(FAILED)


def _in_words(holding: "Holding") -> str:
    until = datetime.fromtimestamp(holding.until, UTC).astimezone()
    return (
        f"{holding.name} is held by {holding.holder} until {until:%H:%M:%S}, for "
        f"{holding.left:.0f} s more, if it is not renewed"
    )


def _row(holding: "Holding | None") -> dict[str, Any] | None:
    if holding is None:
        return None
    return {
        "holder": holding.holder,
        "token": holding.token,
        "seconds": round(holding.left, 3),
        "until": holding.until,
    }


def _tell_grant(
    name: str,
    grant: "Grant | None",
    why_not: str,
    as_json: bool,
    holding: "Holding | None" = None,
) -> None:
    if as_json:
        token, left = (None, 0.0) if grant is None else (grant.token, round(grant.left, 3))
        stale = {"stale": True} if grant is not None and grant.is_stale else {}
        print_json({"name": name, "token": token, "seconds": left, "held": _row(holding), **stale})
    elif grant is not None:
        if grant.is_stale:
            say("mesh: this peer's blackboard may still lack what the lease's last holder wrote")
        print(grant.token)
    else:
        say(f"mesh: {why_not}")
    if grant is None:
        raise SystemExit(FAILED)


def _grant(name: str, token: int) -> "Grant":
    from mesh.local.requests.strong_requests import Grant

    return Grant(name=name, token=token, ends=time.monotonic())


def _checks(key: str, expected: str | None, parse: bool) -> dict[str, Any]:
    return {} if expected is None else {key: _value(expected, parse)}


def _value(text: str, parse: bool) -> Any:
    return json_given(text, "VALUE") if parse else text
