"""Deals with a step's result that does not keep its type, because its annotation leaves it open.

The function has had its effect by then, so the step is recorded before the run stops. A replay gets
only the plain value, from which it cannot tell that a text was a number. So the record lists those
parts, as JSON in its otherwise empty `error_message`, and every attempt stops at that step until
the function's return type declares them.
"""

from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from mesh.agent.functions import name_of_function
from mesh.agent.records.step_records import DONE, Noted
from mesh.agent.signatures.outputs import InvalidOutput, Output
from mesh.agent.signatures.rebuilt_results import RebuiltResults
from mesh.agent.signatures.step_results import PLAIN, StepResult
from mesh.agent.workflow.step_positions import Wait
from mesh.agent.workflow.step_runner import StepRunner
from mesh.definitions.replay_rules import Rule
from mesh.local.messages import KeptStep
from mesh.local.values.lost_types import LostType, undeclared_in

LISTED_BYTES = 2000
"""The most that a record lists. The first part is always among them."""


class OpenResult:
    """The result of one step whose return type leaves a part open, or is checked leniently.

    Attributes:
        output: How its value is encoded, with a writer that notes the parts that lose their type.
    """

    def __init__(
        self, step_runner: StepRunner, function: Callable[..., Any], declared: StepResult
    ) -> None:
        self._step_runner, self._function, self._declared = step_runner, function, declared
        self._lost: dict[str, LostType] = {}
        self._is_lenient = declared.is_lenient and not step_runner.stops_for(Rule.WRONG_RUNS)
        schema, _, read = declared.output
        self.output = Output(schema, self._write, self._read if self._is_lenient else read)

    def _write(self, value: Any) -> msgspec.Raw:
        try:
            raw = self._declared.output.write(value)
        except InvalidOutput:
            if not self._is_lenient:
                raise
            raw = PLAIN.write(value)
            self._step_runner.history.warn(
                f"the result of the step {name_of_function(self._function)} does not fit its "
                "return type, so it was recorded as plain data: correct that annotation"
            )
            return raw
        if self._declared.shape is not None:
            for lost in undeclared_in(value, self._declared.shape):
                self._lost.setdefault(lost.part, lost)
        return raw

    def _read(self, recorded: Any) -> Any:
        value, step_runner = self._declared.output.read(recorded), self._step_runner
        rebuilt = step_runner.rebuilt = step_runner.rebuilt or RebuiltResults()
        if warning := rebuilt.add(name_of_function(self._function), value, recorded):
            step_runner.history.warn(warning)
        return value

    async def work(self, make: Callable[[Wait], Awaitable[Noted]], wait: Wait) -> Noted:
        """Do the step's work, and list the misleading parts in its record, or give a warning."""
        noted, step_runner = await make(wait), self._step_runner
        if not self._lost:
            return noted
        listed = [lost for lost in self._lost.values() if lost.misleads]
        if listed and noted.state == DONE and step_runner.stops_for(Rule.WRONG_RUNS):
            while len(text := msgspec.json.encode(listed)) > LISTED_BYTES and len(listed) > 1:
                del listed[len(listed) // 2 :]
            return msgspec.structs.replace(noted, error_message=text.decode())
        if self._declared.unresolved or not step_runner.has_lost_type:
            step_runner.has_lost_type = True
            step_runner.history.warn(self._described(next(iter(self._lost.values()))))
        return noted

    def check(self, step: KeptStep) -> None:
        """Stop the run if a record lists a part that the return type still leaves open."""
        shape = self._declared.shape
        if shape is None or step.state != DONE or not step.error_message:
            return
        for lost in msgspec.json.decode(step.error_message, type=list[LostType]):
            if lost.is_open_in(shape):
                self._step_runner.stop_or_warn(
                    f"{self._described(lost)}, or write `-> Any` to accept that. The step is on "
                    "record, and does not run again"
                )
                return

    def _described(self, lost: LostType) -> str:
        name, annotation = name_of_function(self._function), lost.annotation
        text = (
            f"the result of the step {name} has {lost.part}, which the workflow gets as plain data"
        )
        if unresolved := self._declared.unresolved:
            return (
                f"{text}, because its return type cannot be used ({unresolved}): define or import "
                "that type at the top of the module, outside `if TYPE_CHECKING`"
            )
        if ":" in annotation:
            return (
                f"{text}: declare a dataclass or a TypedDict with `{annotation}` in its return type"
            )
        return f"{text}: declare it in the function's return type, as in `-> {annotation}`"
