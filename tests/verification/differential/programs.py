"""Workflow programs as data, and the Hypothesis strategies that generate them.

A block is a tuple of operations. A program is a tuple of blocks with `ctx.go_on` between them.
"""

from dataclasses import dataclass, fields, is_dataclass

from hypothesis import strategies as st

from tests.support.values.generated_values import VALUES

operation = dataclass(frozen=True)


@operation
class Step:
    """A function that has an effect and returns a value. Its first `failures` tries fail."""

    value: int = 0
    is_slow: bool = False
    is_repeatable: bool = True
    is_named: bool = False
    failures: int = 0


@operation
class Call:
    """A skill that has an effect and returns a value."""

    value: int = 0
    seconds: float = 0
    has_key: bool = False


@operation
class Fail:
    """A step, a call or the handler itself fails. An outage ends before the run is redriven."""

    where: str = "step"
    is_outage: bool = False


@operation
class Map:
    """Calls side by side, of which the one at `failing` suffers an outage."""

    count: int
    failing: int
    mode: str


@operation
class Submit:
    """A child is started and awaited after a block. With `cleans_up`, `finally` cancels it."""

    meanwhile: tuple
    cleans_up: bool = False


@operation
class Cancel:
    """A child that never ends by itself is started and cancelled, and perhaps awaited."""

    is_awaited: bool


@operation
class Special:
    """A call that is fresh, requires a label, or is exclusive."""

    option: str


@operation
class Combine:
    """Three answers are made one."""

    how: str


@operation
class Stream:
    parts: int


@operation
class StreamStep:
    """A streaming step whose first tries fail after a part, and what the loop over it does."""

    failures: int
    loop: str


@operation
class Child:
    """A block that runs as a workflow of its own."""

    block: tuple


@operation
class Ask:
    """A question that is answered, or that runs out with or without a default."""

    ending: str


@operation
class Receive:
    """Messages of one name, which are waited for plainly, with a timeout, or in a race."""

    count: int
    how: str


@operation
class Send:
    """A message to the workflow itself, which must arrive exactly once."""

    value: int


@operation
class Remember:
    """Writes to an actor's memory and reads it. A workflow that has one runs as an actor's turn."""

    value: int
    releases: bool = False


@operation
class Tally:
    """Calls of one actor, whose turns never wait, so that their steps go with their results."""

    count: int


@operation
class Publish:
    """An event, whose subscriber has an effect. It must be published exactly once."""

    has_id: bool


@operation
class React:
    """An entry is put, or a counter rises above its mark. Its reaction has an effect, and replies.

    The entry may then be deleted, which has a reaction too.
    """

    how: str


@operation
class Sleep:
    seconds: float


@operation
class Use:
    """Something else that the context offers."""

    what: str


@operation
class Compensate:
    """A step with an effect, and the registration of its undo step."""

    is_call: bool = False


@operation
class Gather:
    """Branches of `ctx.gather`, or with `tasks` of what asyncio has under that name."""

    mode: str
    branches: tuple
    tasks: str = ""


@operation
class First:
    branches: tuple
    tasks: str = ""


@operation
class Try:
    body: tuple
    handler: tuple
    raises_again: bool


@operation
class If:
    """Chooses a block by everything that the branch has seen so far."""

    then: tuple
    otherwise: tuple


@operation
class Loop:
    times: int
    body: tuple


def operations_of(part):
    """Every operation in a program, a block or an operation."""
    if isinstance(part, tuple):
        for each in part:
            yield from operations_of(each)
    elif is_dataclass(part):
        yield part
        for field in fields(part):
            yield from operations_of(getattr(part, field.name))


def one_of(*choices):
    return st.sampled_from(choices)


VALUE = st.integers(0, len(VALUES) - 1)
MODE = one_of("all", "partial", "fail_fast")
STEPS = st.builds(Step, VALUE, st.booleans(), st.booleans(), st.booleans(), one_of(0, 0, 1, 2))
FAILURES = st.builds(Fail, one_of("step", "step", "call", "handler"), one_of(True, True, False))
LEAVES = st.one_of(
    STEPS,
    st.builds(Call, VALUE, one_of(0, 0.3), st.booleans()),
    FAILURES,
    st.builds(Map, st.integers(0, 3), st.integers(-4, 2), MODE),
    st.builds(Stream, st.integers(0, 3)),
    st.builds(StreamStep, one_of(0, 0, 1, 2), one_of("reads", "steps", "leaves")),
    st.builds(Ask, one_of("answered", "answered", "answered", "default", "unanswered")),
    st.builds(Receive, st.integers(1, 2), one_of("plainly", "timeout", "race")),
    st.builds(Send, VALUE),
    st.builds(Publish, st.booleans()),
    st.builds(React, one_of("put", "delete", "level")),
    st.builds(Remember, VALUE, st.booleans()) | st.builds(Tally, st.integers(1, 3)),
    st.builds(Sleep, one_of(0, 0.1, 0.3, 6)),
    st.builds(
        Use, one_of("now", "random", "board", "blob", "limit", "reserve", "decide", "strong")
    ),
    st.builds(Cancel, st.booleans()),
    st.builds(Special, one_of("fresh", "requires", "exclusive"))
    | st.builds(Combine, one_of("vote", "best", "deliberate")),
    st.builds(Compensate, st.booleans()),
)


def blocks(depth, most=3):
    if not depth:
        return st.lists(LEAVES, min_size=1, max_size=most).map(tuple)
    inner = blocks(depth - 1)
    branches = st.lists(inner, min_size=1, max_size=3).map(tuple)
    compounds = st.one_of(
        st.builds(Gather, MODE, branches),
        st.builds(First, branches),
        st.builds(Gather, st.just("partial"), branches, st.just("gather"))
        | st.builds(Gather, st.just("fail_fast"), branches, st.just("TaskGroup")),
        st.builds(First, branches, one_of("wait", "as_completed")),
        st.builds(Try, st.tuples(STEPS, FAILURES), st.just(()) | inner, one_of(False, False, True)),
        st.builds(Try, inner, st.just(()) | inner, one_of(False, False, True)),
        st.builds(If, inner, inner),
        st.builds(Loop, st.integers(2, 3), inner),
        st.builds(Submit, inner, st.booleans()),
        st.builds(Child, inner),
    )
    each = st.booleans().flatmap(lambda is_compound: compounds if is_compound else LEAVES)
    return st.lists(each, min_size=1, max_size=most).map(tuple)


PROGRAMS = st.lists(blocks(2, most=4), min_size=1, max_size=2).map(tuple)
