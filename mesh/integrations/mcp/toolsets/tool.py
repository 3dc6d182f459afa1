"""What a tool of the mesh consists of, and how its time and its errors are handled."""

from abc import abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any, ClassVar, NamedTuple, TypeVar, cast

import anyio
import msgspec
import msgspec.inspect

from mesh.client import AsyncClient
from mesh.client.served_votes import OpenVotes
from mesh.local.errors import MeshError, Refused
from mesh.local.grants import Grant

ANSWER_S = 24.0
"""The longest that a tool takes. Some hosts give up after 30 s."""
WAIT_LIMIT_S = 20.0
QUOTED_LIMIT = 2000
"""The characters of an error that may quote the arguments."""

S = TypeVar("S", bound=msgspec.Struct)
Row = dict[str, Any]
Wait = Annotated[
    float, msgspec.Meta(ge=0, description=f"The seconds to wait. At most {WAIT_LIMIT_S:g} count.")
]
Offset = Annotated[
    int, msgspec.Meta(ge=0, description="The next_offset of the last page, to read on.")
]

ID_LIMIT = 64
"""The characters of a question's id."""

NOT_FOR_MODELS = (
    "this question is not for the caller, so tell the user that somebody has to answer it with "
    "`mesh answer` or in `mesh ui`. Only `mesh mcp --answers` lets a model do that"
)

_ADVICE = {
    "Forbidden": "Trying again will not help: tell the user.",
    "Unauthorized": "Trying again will not help: ask the user for a new token.",
    "InvalidInput": "Correct the arguments, and call again.",
    **dict.fromkeys(
        ("Busy", "RateLimited", "Unavailable", "NoQuorum", "CatchingUp", "WritesMissing"),
        "Nothing has changed. Wait a few seconds, and call again.",
    ),
}


def stating(**keywords: Any) -> msgspec.Meta:
    """Return keywords of JSON Schema for a limit that the peer enforces, with its better error."""
    return msgspec.Meta(extra_json_schema=keywords)


class Desk(NamedTuple):
    """What the tools of one caller work with.

    Attributes:
        wait_s: The longest that a tool may wait for others.
        repository: The folder from which checkouts are made, if the caller is on this host.
        copy: The paths that are copied into each checkout.
        setup: The shell line that prepares each checkout.
        answers: Whether the model may answer the questions of its own runs that are not for it.
    """

    client: AsyncClient
    votes: OpenVotes
    wait_s: float
    repository: Path | None
    copy: Sequence[str] = ()
    setup: str = ""
    answers: bool = False

    def waiting(self, wanted_s: float) -> float:
        """Return for how long a tool waits if its caller asks for so many seconds."""
        return min(wanted_s, self.wait_s, WAIT_LIMIT_S)


class Tool(msgspec.Struct, forbid_unknown_fields=True):
    """The arguments of a call. A subclass's docstring describes its tool to the model."""

    NAME: ClassVar[str]
    ONLY_READS: ClassVar[bool] = False
    ADVICE: ClassVar[Mapping[str, str]] = {}
    """What to do after a refusal, by its kind, if the refusal does not say so to a model."""

    @property
    def in_doubt(self) -> str:
        """What to do if it is unknown whether this call has taken effect."""
        return "Calling again with the same arguments is safe."

    @classmethod
    @abstractmethod
    def is_granted(cls, grant: Grant) -> bool:
        """Return whether a token that is not read-only can use this tool at all."""

    @abstractmethod
    async def run(self, desk: Desk) -> Row:
        """Carry out the call, and return its result."""


class Toolset(NamedTuple):
    """Tools that are added together, and what the server's instructions say about them.

    Attributes:
        is_open: Asks the mesh whether a token has any use for them, if its grant does not say.
        for_readers: What the instructions say instead to a read-only token, if anything.
    """

    instructions: str
    tools: Sequence[type[Tool]]
    is_open: Callable[[AsyncClient], Awaitable[bool]] | None = None
    for_readers: str = ""


class ToolError(MeshError):
    """A call has failed. The message tells the model what to do next."""


def converted(arguments: Row, kind: type[S]) -> S:
    """Return the arguments of a call as a struct. As in JSON Schema, 5.0 is an integer.

    Raises:
        msgspec.ValidationError: They do not fit.
    """
    fields = cast(msgspec.inspect.StructType, msgspec.inspect.type_info(kind)).fields
    whole = {
        field.name: int(value)
        for field in fields
        if isinstance(value := arguments.get(field.name), float)
        and value.is_integer()
        and isinstance(getattr(field.type, "type", field.type), msgspec.inspect.IntType)
    }
    return msgspec.convert(arguments | whole, kind)


async def call(kind: type[Tool], arguments: Row, desk: Desk) -> Row:
    """Run a tool within `ANSWER_S`.

    Raises:
        ToolError: It has failed, for whatever reason.
    """
    try:
        tool = converted(arguments, kind)
    except msgspec.ValidationError as error:
        raise ToolError(_invalid(error)) from None
    try:
        with anyio.fail_after(ANSWER_S):
            return await tool.run(desk)
    except ToolError:
        raise
    except (TypeError, ValueError) as error:
        text = _invalid(error)
    except Refused as refused:
        advice = {**_ADVICE, **tool.ADVICE}.get(refused.kind, "")
        text = f"{refused.kind}: {refused.message}. "
        text += tool.in_doubt if refused.outcome_unknown else advice
    except TimeoutError:
        text = f"TimedOut: the call has not ended in {ANSWER_S:g} s, but may have taken effect. "
        text += tool.in_doubt
    except (MeshError, OSError) as error:
        text = f"{type(error).__name__}: {error}. {tool.in_doubt}"
    raise ToolError(text.rstrip())


def _invalid(error: Exception) -> str:
    return f"InvalidInput: {str(error)[:QUOTED_LIMIT]}. {_ADVICE['InvalidInput']}"
