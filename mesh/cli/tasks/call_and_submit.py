"""The commands that submit tasks and read their results: call, submit, stream, map."""

import re
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from mesh.cli.inputs.arguments import parse_inputs, tags_given
from mesh.cli.tasks.budgets import BudgetOption, PrincipalOption, budget_given
from mesh.cli.terminal.interrupts import many_go_on, on_interrupt, one_goes_on
from mesh.cli.terminal.options import DecimalOption, DirOption, JsonOption, duration_option
from mesh.cli.terminal.output import (
    FAILED,
    TIMED_OUT,
    USAGE,
    Progress,
    fail,
    line_of,
    print_json,
    print_value,
    say,
    say_if_slow,
)
from mesh.cli.terminal.target import connect, is_remote

if TYPE_CHECKING:
    from mesh.cli.inputs.input_files import InputFile
    from mesh.client import Client, Handle
    from mesh.client.outcome import Outcome

UNKNOWN_SKILL = "UnknownSkill"
NOTHING_RAN = "nothing was run"
NOT_ACCEPTED_YET = (
    "waiting for the mesh to accept the task: its partition may have no majority (see `mesh "
    "partitions`), or the peers may be busy"
)
FAULTS_SHOWN = 5
"""So many inputs that are not valid are told with their lines."""
SCHEMA_TRIES = 20
SCHEMA_PAUSE_S = 0.1
"""How often, and after which pauses, a peer is asked for the schema of a skill that is new."""
SkillArgument = Annotated[
    str, typer.Argument(metavar="SKILL", help="The skill's name, or name@version.")
]
InputsArgument = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[KEY=TEXT | KEY:=JSON]...",
        help="The skill's inputs: KEY=TEXT for a string, or KEY:=JSON for any JSON value.",
    ),
]
TimeoutOption = Annotated[
    float | None,
    duration_option("--timeout", "The time limit for each attempt, such as 90s or 15m."),
]
DeadlineOption = Annotated[
    float | None,
    duration_option("--deadline", "The time limit for the whole task, including retries."),
]
ToOption = Annotated[
    str | None, typer.Option("--to", help="Run the task on this peer, given by name or id.")
]
StrategyOption = Annotated[
    str | None,
    typer.Option(
        "--strategy",
        help="How to choose the peer that runs the task: auction, board, least_loaded or direct.",
    ),
]
KeyOption = Annotated[
    str | None,
    typer.Option("--key", help="An idempotency key. The same key always refers to the same task."),
]
SharedKeyOption = Annotated[
    bool, typer.Option("--shared-key", help="Let --key refer to the task of another principal.")
]
RetriesOption = Annotated[
    int | None,
    typer.Option("--retries", min=0, help="The maximum number of retries after the first attempt."),
]
PriorityOption = Annotated[
    int | None,
    typer.Option("--priority", help="Tasks with a higher priority run first. Defaults to 0."),
]
MaxCostOption = Annotated[
    float | None,
    typer.Option("--max-cost", help="Run only on a host that bids at most this cost."),
]
MinConfidenceOption = Annotated[
    float | None,
    typer.Option("--min-confidence", help="Run only on a host that bids at least this confidence."),
]
UsdPerSecondOption = Annotated[
    float | None,
    typer.Option("--usd-per-second", help="What a second is worth when bids are compared."),
]
UsdPerErrorOption = Annotated[
    float | None,
    typer.Option("--usd-per-error", help="What a wrong answer costs when bids are compared."),
]
RequiresOption = Annotated[
    list[str] | None,
    typer.Option(
        "--requires",
        metavar="LABEL",
        help="Run only on a peer that has this label. Can be repeated.",
    ),
]
ExclusiveOption = Annotated[
    str | None,
    typer.Option(
        "--exclusive",
        metavar="KEY",
        help="Run only one task with this key at a time. Pass - to give the task its own key.",
    ),
]
AfterOption = Annotated[
    list[str] | None,
    typer.Option(
        "--after",
        metavar="ID",
        help="Hold a queue's task until this task is done. Can be repeated.",
    ),
]
DelayOption = Annotated[
    float | None, duration_option("--delay", "Delay the start of the task by this long.")
]
AtOption = Annotated[
    str | None,
    typer.Option(
        "--at",
        metavar="WHEN",
        help="Do not start the task before this time, such as 2027-01-31T08:00.",
    ),
]
TagOption = Annotated[
    list[str] | None,
    typer.Option(
        "--tag",
        metavar="NAME=VALUE",
        help="A tag by which `mesh tasks --tag` finds the task and its children. Can be repeated.",
    ),
]
SHORTEST_S = 0.001
"""Stands for `--wait 0` where an option takes 0 for no limit."""
WaitOption = Annotated[
    float | None,
    duration_option("--wait", "Stop waiting for the result after this long. The task continues."),
]


def call(
    skill: SkillArgument,
    inputs: InputsArgument = None,
    timeout: TimeoutOption = None,
    deadline: DeadlineOption = None,
    to: ToOption = None,
    strategy: StrategyOption = None,
    key: KeyOption = None,
    shared_key: SharedKeyOption = False,
    retries: RetriesOption = None,
    priority: PriorityOption = None,
    requires: RequiresOption = None,
    max_cost: MaxCostOption = None,
    min_confidence: MinConfidenceOption = None,
    usd_per_second: UsdPerSecondOption = None,
    usd_per_error: UsdPerErrorOption = None,
    exclusive: ExclusiveOption = None,
    budget: BudgetOption = None,
    principal: PrincipalOption = None,
    delay: DelayOption = None,
    after: AfterOption = None,
    at: AtOption = None,
    tag: TagOption = None,
    wait: WaitOption = None,
    stream: Annotated[
        bool,
        typer.Option("--stream", help="Print the parts of the result as the skill yields them."),
    ] = False,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Call a skill and wait for its result.

    Exits with status 1 if the task failed. Exits with status 4 if --wait ran out (the task
    continues), or if no peer had room for the task in time.

    Notes:
        --json prints `{"task", "state", "result", "error", "attempts", "incomplete", "producer"}`,
        and `"warnings"` if a workflow has any.

        An unfinished task is `accepted`, `running` or `waiting` (for a retry, its steps or its
        start time). It ends as `done`, `failed`, `dead` (its retries are used up), `cancelled` or
        `expired` (its deadline passed). With --json, a refused request is printed with `task` null
        and the state `refused`. That describes the request, and `error.kind` says what it means for
        the task. After a lookup that is `Unavailable` (status 4), the task may exist in any state.
        After a submission that ends as `OutcomeUnknown` (status 1), the task may have been
        accepted, so retry with the key that the message names. Any other refused submission was
        never accepted.
    """
    values, alone = parse_inputs(inputs or []), exclusive_of(exclusive)
    begun = time.monotonic()
    with connect(folder, wait, deadline) as client:
        view = with_options(
            client,
            timeout=timeout, deadline=deadline, to=to, strategy=strategy, key=key,
            shared_key=shared_key,
            retries=retries, priority=priority, requires=requires,
            max_cost=max_cost, min_confidence=min_confidence,
            usd_per_second=usd_per_second, usd_per_error=usd_per_error,
            budget=budget_given(budget), principal=principal, delay=delay, at=at,
            exclusive=alone, tags=tags_given(tag), after=after,
            patience=None if wait is None else max(wait, SHORTEST_S),
            # With --wait it may be left alone, and has to be there when somebody looks for it.
            awaited=key is None and wait is None and not is_remote(),
        )  # fmt: skip
        values = with_actor_key(client, skill, values)
        with (
            on_interrupt(lambda: "the task may have been submitted: `mesh tasks` shows it"),
            say_if_slow(NOT_ACCEPTED_YET),
        ):
            handle = view.submit(skill, **values)
        left = _time_left(begun, wait)
        parts = handle.parts(left) if stream else None
        _print_end(client, handle, parts, wait=wait, left=left, folder=folder, as_json=as_json)


def read_stream(
    task: Annotated[str, typer.Argument(metavar="TASK", help="The task's id.")],
    start: Annotated[
        str,
        typer.Option(
            "--from",
            metavar="N|POSITION",
            help="The number of the first part to print, or the last position that --json printed.",
        ),
    ] = "0",
    wait: WaitOption = None,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Print the parts that a task yields, from any point, until it ends.

    Exits with status 1 if the task failed, and with status 4 if --wait ran out.

    Notes:
        --json prints lines of `{"part", "number", "position"}` or `{"rewind", "position"}`, and
        last the line of `call`.
    """
    from mesh.local.requests.resumed_streams import parse_start

    begun = time.monotonic()
    with connect(folder, wait) as client:
        try:
            parse_start(start)
            handle = client.handle(task)
        except ValueError as error:
            fail(str(error), USAGE)
        left = _time_left(begun, wait)
        events = handle.stream(start, left)
        _print_end(client, handle, events, wait=wait, left=left, folder=folder, as_json=as_json)


def _time_left(begun: float, wait: float | None) -> float | None:
    return None if wait is None else max(0.0, begun + wait - time.monotonic())


def _print_end(
    client: "Client",
    handle: "Handle[Any]",
    stream: Iterable[Any] | None,
    *,
    wait: float | None,
    left: float | None,
    folder: Path | None,
    as_json: bool,
) -> None:
    """Prints a task's stream, if any, and its outcome. Of `wait` seconds, `left` remain."""
    try:
        with on_interrupt(lambda: one_goes_on(handle.id, folder)):
            if stream is not None:
                from mesh.cli.tasks.streams import print_stream

                print_stream(stream, as_json)
            outcome = handle.outcome(timeout=left)
    except TimeoutError:
        if wait is None:
            raise  # The peer has not answered.
        if as_json:
            print_json(client.task(handle.id))
        fail(
            f"task {handle.id} has not ended within {wait:g} s and goes on: "
            f"`mesh task {handle.id}` shows it, `mesh cancel {handle.id}` stops it",
            TIMED_OUT,
        )
    line = outcome_line(outcome)
    if as_json:
        print_json(line)
    elif line["state"] == "done":
        if stream is None:
            print_value(line["result"])
        if line["incomplete"]:
            say_incomplete(line)
    if not as_json:
        say_warnings(line)
    if line["state"] != "done":
        if not as_json:
            say_failure(line)
        raise SystemExit(FAILED)


def submit(
    skill: SkillArgument,
    inputs: InputsArgument = None,
    timeout: TimeoutOption = None,
    deadline: DeadlineOption = None,
    to: ToOption = None,
    strategy: StrategyOption = None,
    key: KeyOption = None,
    shared_key: SharedKeyOption = False,
    retries: RetriesOption = None,
    priority: PriorityOption = None,
    requires: RequiresOption = None,
    max_cost: MaxCostOption = None,
    min_confidence: MinConfidenceOption = None,
    usd_per_second: UsdPerSecondOption = None,
    usd_per_error: UsdPerErrorOption = None,
    exclusive: ExclusiveOption = None,
    budget: BudgetOption = None,
    principal: PrincipalOption = None,
    delay: DelayOption = None,
    after: AfterOption = None,
    at: AtOption = None,
    tag: TagOption = None,
    file: Annotated[
        Path | None,
        typer.Option(
            "--from",
            metavar="FILE",
            help="Submit a task for each input in this file: JSON Lines, a JSON array or CSV. Pass "
            "- to read stdin.",
            dir_okay=False,
        ),
    ] = None,
    decimal: DecimalOption = "",
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Submit a task and print its id, without waiting for the result.

    With --from, submit a task for each input in a file, in batches, and print their ids in order.
    If a file of up to 64 MiB has an invalid input, nothing is submitted. The tasks get the keys
    KEY/0, KEY/1 and so on, so you can repeat the command with the same --key after an interruption.

    Notes:
        The id is printed once the task is committed in its partition. If no partition is reachable,
        a task without an idempotency key is still accepted, but is stored on one disk only
        (`"copies": 1`).

        --from reads the same files as `mesh map`. An input whose task was erased is named on stderr
        and skipped. Exits with status 2 if the file is malformed, or if the check of a file of up
        to 64 MiB finds an invalid input; status 1 if an input is refused later.

        --json prints the keys of `task`.

        With --from, each line is `{"index", "task", "key"}`.
    """
    if file is not None and inputs:
        raise typer.BadParameter("give the inputs either as arguments or with --from, not both")
    if file is None and decimal:
        raise typer.BadParameter("--decimal can only be used with --from")
    values, alone = parse_inputs(inputs or []), exclusive_of(exclusive)
    with connect(folder, deadline) as client:
        view = with_options(
            client,
            timeout=timeout, deadline=deadline, to=to, strategy=strategy, key=key,
            shared_key=shared_key,
            retries=retries, priority=priority, requires=requires,
            max_cost=max_cost, min_confidence=min_confidence,
            usd_per_second=usd_per_second, usd_per_error=usd_per_error,
            budget=budget_given(budget), principal=principal, delay=delay, at=at,
            exclusive=alone, tags=tags_given(tag), after=after,
        )  # fmt: skip
        if file is not None:
            from mesh.cli.tasks.submit_file import FileSubmission

            checked = _checked_file(client, skill, file, decimal, is_strict=True)
            FileSubmission(view, skill, key, as_json=as_json).run(checked)
            return
        values = with_actor_key(client, skill, values)
        with say_if_slow(NOT_ACCEPTED_YET):
            handle = view.submit(skill, **values)
        if as_json:
            row = client.task(handle.id)
            print_json({**row, "copies": max(handle.copies, row.get("copies", 1))})
        else:
            print(handle.id)


def map_inputs(
    skill: SkillArgument,
    file: Annotated[
        Path,
        typer.Argument(
            metavar="FILE",
            help="The file of inputs: JSON Lines, a JSON array or CSV. Pass - to read stdin.",
            dir_okay=False,
        ),
    ],
    timeout: TimeoutOption = None,
    deadline: DeadlineOption = None,
    to: ToOption = None,
    strategy: StrategyOption = None,
    retries: RetriesOption = None,
    priority: PriorityOption = None,
    requires: RequiresOption = None,
    max_cost: MaxCostOption = None,
    min_confidence: MinConfidenceOption = None,
    usd_per_second: UsdPerSecondOption = None,
    usd_per_error: UsdPerErrorOption = None,
    exclusive: ExclusiveOption = None,
    budget: BudgetOption = None,
    principal: PrincipalOption = None,
    delay: DelayOption = None,
    after: AfterOption = None,
    at: AtOption = None,
    tag: TagOption = None,
    decimal: DecimalOption = "",
    check: Annotated[
        bool, typer.Option("--check", help="Run nothing unless all inputs are valid.")
    ] = False,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Call a skill once for each input in a file, and print each result as it arrives.

    FILE holds JSON Lines, a JSON array, or a CSV table whose header names the skill's parameters.
    It may be gzipped. Each result includes the index of its input, counted from 0 without blank
    lines.

    If a file of up to 64 MiB is malformed, nothing runs. With a larger file or a pipe, the inputs
    before the malformed line do run. Exits with status 1 if any task failed.

    Notes:
        The file may be in UTF-8 or UTF-16, and a JSON object may span several lines. A table may be
        separated by commas, semicolons, tabs or bars. Case and spaces in its header are ignored.

        Cells are converted to numbers, booleans, lists or objects if the skill's schema requires
        that. An empty cell is omitted if the parameter has a default, or becomes null if the
        parameter allows null. Columns that the skill does not take are reported and ignored, and so
        are the unnamed first columns in which pandas and R write an index.

        A number with one comma or point before three digits, such as `1.234`, is ambiguous. It is
        refused unless --decimal names the decimal mark. The exception is a comma-separated file, in
        which a point is always taken as the decimal mark. An integer is read exactly, also if it
        ends in `.0`. One of twelve digits or more that a spreadsheet may have shortened, such as
        `1.23457E+15`, is refused.

        An input that does not match the skill's schema is refused while the others run, but with
        --check nothing runs in that case. In all JSON input, duplicate keys in an object, NaN,
        infinity and numbers beyond the range of a double are refused.

        --json prints lines with the keys of `call` and `"index"`.
    """
    from mesh.cli.inputs.input_files import can_be_checked
    from mesh.local.errors import counted

    alone = exclusive_of(exclusive)
    failed = done = 0
    with connect(folder, deadline) as client, Progress("tasks") as progress:
        view = with_options(
            client,
            timeout=timeout, deadline=deadline, to=to, strategy=strategy,
            retries=retries, priority=priority, requires=requires,
            max_cost=max_cost, min_confidence=min_confidence,
            usd_per_second=usd_per_second, usd_per_error=usd_per_error,
            budget=budget_given(budget), principal=principal, delay=delay, at=at,
            exclusive=alone, tags=tags_given(tag), after=after,
        )  # fmt: skip
        if check and not can_be_checked(file):
            fail(
                "--check reads the input twice, so it needs a file of at most 64 MiB, not a pipe",
                USAGE,
            )
        inputs = _checked_file(client, skill, file, decimal, is_strict=check)
        with on_interrupt(lambda: many_go_on(client.key_prefix, inputs.taken - done, folder)):
            for index, outcome in view.map_unordered(skill, inputs.until_fault()):
                line = outcome_line(outcome)
                print_json({"index": index, **line})
                if not done and _is_unknown(line):
                    # All inputs ask for the same skill: the others would be told the same.
                    fail(line["error"]["message"], FAILED)
                done += 1
                failed += line["state"] != "done"
                progress.advance(failed=failed)
    if inputs.fault:
        ran = f"{counted(done, 'task')} before that ran, {failed} failed" if done else NOTHING_RAN
        fail(f"{inputs.fault}\n{ran}", USAGE)
    if not as_json:
        say(f"{counted(done, 'task')}, {failed} failed")
    if failed:
        raise SystemExit(FAILED)


def _checked_file(
    client: "Client", skill: str, file: Path, decimal: str, *, is_strict: bool
) -> "InputFile":
    """Opens a file of inputs for a skill, and reports its faults if it can be read twice.

    Raises:
        SystemExit: The file is malformed, or has an invalid input and `is_strict` is true.
    """
    from mesh.cli.inputs.csv_inputs import Columns
    from mesh.cli.inputs.input_files import BadInput, InputFile

    schema = _taken(client, skill)
    columns = Columns(schema, decimal, say)
    inputs = InputFile(file, columns)
    try:
        _tell_faults(inputs.check(_check_of(schema)), skill, is_strict)
    except BadInput as error:
        fail(f"{error}\n{NOTHING_RAN}", USAGE)
    if columns.left_out:
        say(f"{skill} does not take these columns: {', '.join(columns.left_out)}")
    return inputs


def _check_of(schema: dict[str, Any] | None) -> Callable[[Any], str | None]:
    """Returns a function that says why an input would be refused, by the client or by a peer."""
    from mesh.definitions.limits import TooMuchWork
    from mesh.local.errors import Refused
    from mesh.local.ipc.value_encoding import encode_inputs
    from mesh.runtime.input_formats import check_with_formats

    try:
        check = check_with_formats(schema or {})
    except ValueError:
        check = None  # The schema is of no use, so only the encoding is checked.

    def fault_of(inputs: Any) -> str | None:
        try:
            encode_inputs(inputs)
            return None if check is None else check(inputs)
        except TooMuchWork:
            return None  # A peer accepts it too, and leaves the check to the worker.
        except Refused as error:
            return error.message
        except TypeError as error:
            return str(error)

    return fault_of


def _tell_faults(faults: list[str], skill: str, is_strict: bool) -> None:
    """Says before anything runs which inputs are refused; ends the verb where it `is_strict`."""
    if not faults:
        return
    told = "\n".join(["", *faults[:FAULTS_SHOWN]])
    count = "1 input is" if len(faults) == 1 else f"{len(faults)} inputs are"
    if is_strict:
        fail(f"{count} not valid for {skill}:{told}\n{NOTHING_RAN}", USAGE)
    say(f"{count} not valid for {skill}, and will be refused:{told}")


def _is_unknown(line: dict[str, Any]) -> bool:
    """Return whether a task was refused since nobody has its skill."""
    return line["state"] == "refused" and bool(line["error"]["kind"] == UNKNOWN_SKILL)


def _taken(client: "Client", skill: str) -> dict[str, Any] | None:
    """Return the schema of a skill's inputs, or None if it is not known."""
    from mesh.client import Refused

    name, _, version = skill.partition("@")
    for _ in range(SCHEMA_TRIES):
        try:
            told = client.ask("skill", {"skill": name, "version": version})
        except Refused:
            return None  # The call itself reports the refusal.
        found = told["input_schema"]
        if found is not None or not told["version"]:
            return found if isinstance(found, dict) else None
        time.sleep(SCHEMA_PAUSE_S)  # it has just heard of the skill, and asks for the rest
    return None


def with_actor_key(client: "Client", skill: str, values: dict[str, Any]) -> dict[str, Any]:
    """Return the inputs with ``customer=42`` as a number, if that is an actor's integer key."""
    numbers = {
        name: int(value)
        for name, value in values.items()
        if isinstance(value, str) and re.fullmatch(r"0|-?[1-9][0-9]{0,18}", value)
    }
    match _taken(client, skill) if numbers else None:
        case {"x-mesh": {"actor": {"key": key}}, "properties": inputs} if key in numbers:
            match inputs.get(key):
                case {"type": "integer"}:
                    return values | {key: numbers[key]}
    return values


def with_options(client: "Client", **changes: Any) -> "Client":
    """Return a view of the client with these options.

    Raises:
        SystemExit: one of them is out of range, or no such thing.
    """
    try:
        return client.options(**changes)
    except ValueError as error:
        fail(str(error), USAGE)


def exclusive_of(given: str | None) -> bool | str | None:
    """Convert ``--exclusive`` to the option of a client.

    Raises:
        SystemExit: it is no key.
    """
    from mesh.local.options import exclusive_key

    if given is None or given == "-":
        return None if given is None else True
    try:
        return exclusive_key(given)
    except ValueError as error:
        fail(f"--exclusive: {error}", USAGE)


def outcome_line(outcome: "Outcome") -> dict[str, Any]:
    """Return an outcome as an object with the stable keys of `call`, `task` and `map`."""
    error = outcome.error
    return {
        "task": outcome.task or None,
        "state": outcome.state,
        "result": outcome.value,
        "error": None if error is None else {"kind": error.kind, "message": error.message},
        "attempts": outcome.attempts,
        "incomplete": outcome.incomplete,
        "producer": outcome.producer or None,
        **({"warnings": list(outcome.warnings)} if outcome.warnings else {}),
    }


def say_incomplete(line: dict[str, Any]) -> None:
    """Tell the user that parts of a result are missing."""
    say(f"mesh: this result is incomplete: `mesh why {line['task']}` tells what is missing")


def say_warnings(line: dict[str, Any]) -> None:
    """Print a workflow's warnings."""
    for warning in line.get("warnings", ()):
        say(line_of(f"mesh: warning: {warning}"))


def say_failure(line: dict[str, Any]) -> None:
    """Tell the user why a task has no result."""
    error = line["error"] or {"kind": line["state"], "message": ""}
    from mesh.local.errors import counted

    tries = counted(line["attempts"], "attempt")
    say(f"mesh: task {line['task']} {line['state']} after {tries}")
    say(f"{error['kind']}: {error['message']}".rstrip(": "))
    say(f"`mesh why {line['task']}` shows its history")
