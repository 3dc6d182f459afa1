"""Shows a request to a model, or a call of a tool, as a conversation."""

from collections.abc import Sequence

from mesh.definitions.quantities import usd_text
from mesh.local.values.chat_messages import Message
from mesh.local.values.step_summaries import MODEL, NODE
from mesh.telemetry.operations import WITHHELD, Operation, spelt_out, tokens_of
from mesh.web.conversation import Conversation
from mesh.web.widgets import Cell, badge, box, button, text
from mesh.web.wording import counted, duration

MESSAGES_SHOWN = 6
"""How many of a prompt's last messages are shown at first."""


def facts_of(operation: Operation) -> dict[str, Cell | None]:
    """Returns the facts that are shown above an operation's messages."""
    around = operation["scope"] if operation["kind"] == MODEL else operation["scope"][:-1]
    return {
        operation["kind"].capitalize(): operation["name"],
        "State": badge("failed", operation["error"]) if operation["error"] else badge("done"),
        "Took": duration(operation["seconds"]),
        "Tokens": tokens_of(operation),
        "Cost": usd_text(operation["usd"]) if operation["usd"] else "",
        "Part of": " › ".join(each["name"] for each in around),  # noqa: RUF001
    }


class OperationMessages:
    """Shows the messages of the selected operation. It is hidden while none is selected."""

    def __init__(self) -> None:
        self._input: list[Message] = []
        with box("stack tight") as self._all:
            self._withheld = text(classes="notice plain")
            with box("stack tight") as self._prompted:
                text("Prompt", tag="h3")
                self._earlier = button("", lambda: self._show_input(len(self._input)), "small")
                self._prompt = Conversation("Prompt")
                text("Answer", tag="h3")
                self._answer = Conversation("Answer")
                self._silent = text("The model gave no answer.", "muted")
            self._call = Conversation("Call and result")

    def show(self, operation: Operation | None, of_step: Sequence[Operation]) -> None:
        """Shows an operation, or hides for None. `of_step` has all operations of its step."""
        self._all.visible = operation is not None and operation["kind"] != NODE
        if operation is None:
            return
        is_model, reason = operation["kind"] == MODEL, operation["withheld"]
        given, answer = (spelt_out(operation[name], of_step) for name in ("input", "output"))
        self._withheld.text = WITHHELD.get(reason, "")
        self._prompted.visible, self._call.visible = is_model and not reason, not is_model
        self._input, self._silent.visible = given if is_model else [], not answer
        self._show_input(MESSAGES_SHOWN)
        note = operation["finish_reason"] and f"finish reason: {operation['finish_reason']}"
        self._answer.show([each | {"note": note} for each in answer] if is_model else ())
        self._call.show(() if is_model else given + answer)

    def _show_input(self, count: int) -> None:
        hidden = len(self._input) - count
        self._earlier.text = f"Show {counted(hidden, 'earlier message')}"
        self._earlier.visible = hidden > 0
        self._prompt.show(self._input, count)
