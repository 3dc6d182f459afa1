"""Tasks that no handler runs: people answer them.

Whoever is no handler, and so has no steps, asks people by such a task: it is of the skill `PEOPLE`,
which every custodian knows and nobody hosts. It holds one question, and waits for that alone; the
answer is its result. All else is as for any task: keys, deadlines, cancelling, who is told.
"""

from typing import Annotated

import msgspec

from protocols.tasks.messages import NIL, Question
from protocols.tasks.skills import KnownSkill, SkillSpec
from protocols.wire import NameField, TextField, encode

PEOPLE = "mesh.people"
VERSION = "1"
PLACE = "1"
"""Where in such a task its question stands."""
DURATION = Annotated[int, msgspec.Meta(ge=0, le=2**40)]


class Put(msgspec.Struct, forbid_unknown_fields=True):
    """The input of such a task: the fields of `Question`, by name, and the schema as JSON text."""

    text: Annotated[str, msgspec.Meta(min_length=1, max_length=4096)]
    options: Annotated[tuple[TextField, ...], msgspec.Meta(max_length=64)] = ()
    schema: Annotated[str, msgspec.Meta(max_length=16 * 1024)] = "{}"
    about: msgspec.Raw = NIL
    who: NameField = ""
    timeout_ms: DURATION = 0


_decoder = msgspec.msgpack.Decoder(Put)


def question_of(task_input: msgspec.Raw) -> Question:
    """The question that such a task is.

    Raises:
        msgspec.MsgspecError: it is none.
    """
    put = _decoder.decode(task_input)
    return Question(put.text, put.options, put.schema.encode(), put.about, put.who, put.timeout_ms)


class CheckPut:
    """Says what is wrong with an input; an object, so that a core's image may hold it."""

    def __call__(self, value: object) -> str | None:
        """None where nothing is."""
        try:
            question_of(msgspec.Raw(encode(value)))
        except msgspec.MsgspecError as error:
            return str(error)
        return None


KNOWN = KnownSkill(
    SkillSpec(PEOPLE, VERSION, b'{"x-mesh": {"workflow": true}}', b"{}", retries=0),
    lambda _: CheckPut(),
)
"""The skill as every custodian knows it. As a workflow's, its answer is kept for a while."""
