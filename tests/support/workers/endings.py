"""Ways in which the code of handlers ends, down to the worst that Python allows.

Each is a function that returns or raises. Agent files of all kinds run them by name.
"""

import datetime
import pathlib
import random
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

HALF = "cut \ud83d"
"""Half an emoji, as cut texts have it."""


class Numbered(Exception):
    def __str__(self) -> str:
        return 429  # type: ignore[return-value]  # as clients of web services do


class Mute(Exception):
    def __str__(self) -> str:
        raise SystemExit

    __repr__ = __str__


class Endless(Exception):
    def __str__(self) -> str:
        while True:
            pass


class Huge(Exception):
    def __str__(self) -> str:
        return "x" * 2_000_000


class Liar(Exception):
    @property
    def __class__(self) -> Any:  # type: ignore[override]
        raise KeyboardInterrupt

    def __getattribute__(self, name: str) -> Any:
        raise KeyboardInterrupt


class Odd(BaseException):
    pass


class Nameless(type):
    @property
    def __name__(cls) -> Any:  # type: ignore[override]
        raise ValueError


class OfNameless(Exception, metaclass=Nameless):
    pass


class Text(str):
    """A text that is as odd as a text can be."""

    __slots__ = ()

    def __str__(self) -> str:
        return self

    def __len__(self) -> int:
        raise ValueError

    def encode(self, *arguments: Any, **options: Any) -> Any:
        return None


def raises(make: Callable[[], BaseException]) -> Callable[[], Any]:
    def end() -> Any:
        raise make()

    return end


def _circle() -> BaseException:
    first, second = ValueError("first"), Mute("second")
    first.__cause__, second.__cause__ = second, first
    return first


def _chain() -> BaseException:
    last: BaseException = ValueError(HALF)
    for number in range(300):
        new = KeyError(number)
        new.__context__ = last
        last = new
    return last


def _noted() -> BaseException:
    error = ValueError("noted")
    error.__notes__ = [5, HALF, Mute()]  # type: ignore[list-item]
    return error


def _group() -> BaseException:
    inner = BaseExceptionGroup(HALF, [KeyboardInterrupt(), Numbered(), Odd()])
    return BaseExceptionGroup("group", [inner, Mute(), SystemExit(3)])


def _wrong_syntax() -> BaseException:
    return SyntaxError("no syntax", (5, "line", object(), None))


def _changing() -> Any:
    """A value that another thread changes while it is encoded."""
    values: dict[str, Any] = {str(n): [pathlib.Path(str(n))] for n in range(300)}

    def change() -> None:
        until = time.monotonic() + 0.05
        while time.monotonic() < until:
            values.clear()
            values.update({str(n): [pathlib.Path("x")] for n in range(300)})

    threading.Thread(target=change, daemon=True).start()
    return values


def _prints() -> str:
    print(HALF, "é", file=random.choice((sys.stdout, sys.stderr)))
    return "printed"


ENDINGS: dict[str, Callable[[], Any]] = {
    "half a letter": raises(lambda: ValueError(HALF)),
    "no text": raises(Numbered),
    "mute": raises(Mute),
    "huge": raises(Huge),
    "liar": raises(Liar),
    "a name of nothing": raises(OfNameless),
    "odd text": raises(lambda: ValueError(Text("odd"))),
    "odd base": raises(lambda: Odd(HALF)),
    "exit": raises(lambda: SystemExit(HALF)),
    "interrupt": raises(KeyboardInterrupt),
    "generator exit": raises(GeneratorExit),
    "stop": raises(lambda: StopIteration(5)),
    "circle": raises(_circle),
    "chain": raises(_chain),
    "notes": raises(_noted),
    "group": raises(_group),
    "syntax": raises(_wrong_syntax),
    "half a letter returned": lambda: HALF,
    "half a key returned": lambda: {HALF: 1},
    "changing": _changing,
    "nothing that travels": lambda: {"at": [object()]},
    "an error returned": Numbered,
    "too large a number": lambda: 2**64,
    "prints": _prints,
}

SAID: tuple[Any, ...] = (
    HALF, Mute(), Numbered(), Text("odd"), float("nan"), None, 2**70, b"\xff", object(),
    pathlib.Path("a"), datetime.date(2026, 12, 24), [Mute()], {None: HALF},
)  # fmt: skip
"""What handlers log and report, though it has no text or cannot travel."""


def say(ctx: Any) -> None:
    """Logs and reports all of it."""
    for value in SAID:
        ctx.log(value, level=value, field=value, **{HALF: value})
        ctx.progress(value, value)
    ctx.log("long", text_of_all="x" * 100_000)
