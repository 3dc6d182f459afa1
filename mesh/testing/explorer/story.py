"""Tells what happened in a run, in the application's own names and line numbers."""

from collections.abc import Callable
from typing import NamedTuple

from mesh.local.messages import JobEnd
from mesh.testing.explorer.plans import Point
from simulations.executor.probes import Attempt, Effect

LINES_MOST = 60
"""A longer story keeps only the lines around its faults and repeats, and its end."""
TEXT_MOST = 200
_DOES = {
    "step": "runs `{name}({about})`",
    "tool": "runs the tool `{name}({about})`",
    "node": "runs the node `{name}`",
    "record": "has run `{name}`",
    "call": "calls `{name}`",
    "wait": "waits in `ctx.{name}`",
    "vote": "holds a vote of {about}",
    "model": "asks the model `{name}`",
}
_CALLED = {
    "call": "the call of ", "model": "the request to ", "tool": "the tool ", "node": "the node ",
}  # fmt: skip
_ENDS = {"ok": "returns", "away": "is suspended", "compensated": "has run its undo steps"}
_FAULTS = {
    "crash-after": "{it} ran, and its peer died before that was recorded",
    "crash-before": "{peer} died just before {it}",
    "crash-during": "{peer} died just after {it} had begun",
    "stall-before": "{it} was held up for {seconds:.2g} s",
    "stall-after": "{it} did its work, and then hung for {seconds:.2g} s",
    "overtake": "{it} was held up for {seconds:.2g} s, while the test went on",
    "freeze": "{peer} froze for {seconds:.2g} s just after {it} had begun",
    "absence": "{peer} froze for {seconds:.2g} s just before {it} on another peer",
    "delay": "{it} was delayed by {seconds:.2g} s",
    "stretch": "{it} took {seconds:.2g} s longer",
    "replay": "the workflow was told to suspend after {it}, and to go on by a replay",
    "split": "{peer} was cut off from the other peers just before {it}",
    "restart": "all peers restarted just before {it}",
    "error": "{it} ran, and then raised ConnectionError",
    "rate-limit": "{it} was answered with 429 for {seconds:.2g} s",
    "outage": "{it} was answered with 503 for {seconds:.2g} s",
    "slow-answer": "the answer to {it} took {seconds:.2g} s longer",
    "cut-off": "the answer to {it} was cut off",
    "garbage": "the answer to {it} was garbage",
}


class _Line(NamedTuple):
    text: str
    matters: bool


def named(point: Point, line: str) -> str:
    """Names the effect at a point."""
    inside = f"{_CALLED.get(point.kind, '')}`{point.name}` in " if point.name else ""
    inside = "the work before a checkpoint of " if point.kind == "checkpoint" else inside
    return f"{inside}`{point.skill}`" + (f" ({line})" if line else "")


class Story:
    """The effects and faults of one run, in order."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._lines: list[_Line] = []
        self._tasks: dict[str, dict[str, int]] = {}
        self._done: dict[tuple[str, ...], int] = {}
        self._unrecorded: dict[tuple[str, ...], int] = {}
        self._hidden: set[str] = set()
        self.causes: list[str] = []
        """A sentence for each fault."""

    def add(self, who: str, text: str, *, matters: bool = False) -> None:
        """Adds a line."""
        text = " ".join(text.split())
        text = text if len(text) <= TEXT_MOST else f"{text[:TEXT_MOST]}…"
        mark = "!" if matters else " "
        self._lines.append(_Line(f"{mark} {self._clock():8.3f} s  {who:7} {text}", matters))

    def hidden(self, variable: str) -> None:
        """Tells, once, of a context variable that the test has set."""
        if variable not in self._hidden:
            self._hidden.add(variable)
            text = f"has set the context variable `{variable}`, which handlers do not see"
            self.add("test", text, matters=True)

    def effect(self, peer: str, attempt: Attempt, effect: Effect, line: str) -> None:
        """Tells of an effect, and whether an earlier attempt has had it too."""
        key, number = _identity(attempt, effect), attempt.run.attempt
        is_again = self._done.setdefault(key, number) != number
        if effect.kind == "handler":
            does = "is replayed" if is_again and attempt.skill.is_workflow else "begins"
        elif (effect.kind, effect.name) == ("wait", "sleep"):
            does = "pauses"  # The pause before a step's retry is the same effect as `ctx.sleep`.
        else:
            does = _DOES.get(effect.kind, "does `{name}({about})`").format(**effect._asdict())
        # The mesh answers a repeated call or wait from its records.
        is_again = is_again and does != "is replayed" and effect.kind not in ("call", "wait")
        if is_again and (index := self._unrecorded.pop(key, None)) is not None:
            self.causes[index] = self.causes[index].replace(", and", ",") + ", and it ran again"
        text = f"{self._task(attempt)} {does}{' again' * is_again}" + (f" ({line})" * bool(line))
        self.add(peer, text, matters=is_again)

    def fault(
        self, fault: str, peer: str, attempt: Attempt, effect: Effect, it: str, seconds: float
    ) -> None:
        """Tells of a fault at the effect that `it` names."""
        sentence = _FAULTS[fault]
        if fault == "crash-after":
            self._unrecorded[_identity(attempt, effect)] = len(self.causes)
            if effect.kind not in ("step", "tool", "node", "record", "checkpoint", "handler"):
                sentence = "{it} took effect, and its peer died before the handler knew"
        self.causes.append(sentence.format(it=it, peer=peer, seconds=seconds))
        self.add(peer, self.causes[-1], matters=True)

    def ended(self, peer: str, attempt: Attempt, end: JobEnd) -> None:
        """Tells how an attempt has ended."""
        message = end.error_message.partition("Traceback (most recent call last)")[0]
        message = message.removeprefix(f"{end.error_kind}: ")
        how = f"raises {end.error_kind}: {message}" if end.error_kind else "ends"
        self.add(peer, f"{self._task(attempt)} {_ENDS.get(end.status, how)}")
        for warning in end.workflow.warnings if end.workflow else ():
            self.add(peer, f"warning: {warning}", matters=True)

    def lines(self, *, is_whole: bool) -> list[str]:
        """Returns the story."""
        count = len(self._lines)
        if is_whole or count <= LINES_MOST:
            return [line.text for line in self._lines]
        marks = [index for index, line in enumerate(self._lines) if line.matters]
        near = sorted({i for mark in marks for i in range(max(0, mark - 4), min(count, mark + 5))})
        told, last = [], -1
        for index in sorted({*near[: LINES_MOST - 10], *range(count - 10, count)}):
            if index > last + 1:
                told.append(f"  ({index - last - 1} more lines, which a replay shows)")
            told.append(self._lines[last := index].text)
        return told

    def _task(self, attempt: Attempt) -> str:
        numbers = self._tasks.setdefault(attempt.skill.name, {})
        return f"`{attempt.skill.name}` #{numbers.setdefault(attempt.run.task, len(numbers) + 1)}"


def _identity(attempt: Attempt, effect: Effect) -> tuple[str, ...]:
    return attempt.run.task, effect.kind, effect.name, effect.place or effect.about
