"""The requests of `board.update`: one reads the entry, and one writes what its function returns."""

from collections.abc import Awaitable, Callable
from inspect import isawaitable, iscoroutine
from typing import Any, NamedTuple

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from mesh.local.errors import Refused
from mesh.local.ipc.codec import encode_value
from mesh.local.ipc.value_encoding import SHARED, made_plain
from mesh.local.parsing.durations import Duration
from mesh.local.requests.board_requests import BoardAsked, Edits, Entry, checked, full_prefix, typed
from mesh.local.requests.embedding import Vector
from mesh.local.requests.undeclared_fields import with_undeclared
from mesh.local.values.annotations import Unresolved, function_behind, hint_of, parameters_of
from mesh.local.values.kept_types import decode_kept
from mesh.local.values.lost_types import undeclared_in
from mesh.local.values.shapes import Shape

BEGIN, CANCEL = "board.begin-update", "board.cancel-update"
TRIES_LIMIT = 32


class Begun(NamedTuple):
    """The value that an update has read, or None, and the ticket that goes with the new value."""

    value: Any
    ticket: list[Any]


class UpdateAsked(BoardAsked, frozen=True, kw_only=True):
    """A request of an update. `portion` distinguishes it from the others in a named step."""

    portion: str


class Update:
    """Builds the requests of one update, for each of its tries."""

    def __init__(
        self,
        key: str,
        ttl: Duration | UnsetType | None,
        embedding: Vector | UnsetType | None,
        schema: Any = None,
    ) -> None:
        """Raises `ValueError` if `ttl` or `embedding` is not valid. `schema` is a `type_taken`."""
        self._key = key
        self._schema = schema
        self._keeps_expiry = ttl is UNSET
        self._options: dict[str, Any] = {
            "ttl": None if ttl is UNSET else ttl,
            "embedding": embedding,
            "keep_embedding": embedding is UNSET,
        }
        self._tries = 0
        self._read: Entry | None = None
        Edits().put(key, None, **self._options)

    def begin_asked(self) -> BoardAsked:
        """Return the request that gives a `Begun`.

        Raises:
            Refused: The update has been tried too often.
        """
        if self._tries >= TRIES_LIMIT:
            raise Refused(
                "Busy",
                f"{full_prefix(self._key)} was not updated, because others have changed it first "
                f"{TRIES_LIMIT} times: make the function quicker, and let all writers use `update`",
            )
        arguments = {"key": self._key, "conflicts": self._tries}
        self._tries += 1
        return UpdateAsked(
            BEGIN, arguments, lambda told: Begun(told["value"], told["ticket"]),
            portion=f"read-{self._tries}" if self._tries > 1 else "",
        )  # fmt: skip

    def argument(self, begun: Begun) -> Any:
        """Return the value that was read, as the type that the function takes, or None.

        Raises:
            msgspec.ValidationError: It does not fit that type.
        """
        self._read = None
        if begun.value is None:
            return None
        entry = Entry(key=full_prefix(self._key), type="register", value=begun.value)
        if self._schema is not None:  # The function may change parts of the value in place.
            self._read = replace(
                entry, value=decode_kept(encode_value(made_plain(entry.value, SHARED)))
            )
        return typed(entry, self._schema)

    def commit_asked(self, begun: Begun, value: Any) -> BoardAsked:
        """Return the request that writes a new value, which gives False if it came too late.

        Raises:
            TypeError: The value is None, cannot be stored, or would not come back as it is.
            Refused: BadValue, if items of a list would lose fields that their type lacks.
        """
        if value is None:
            raise TypeError(
                f"{full_prefix(self._key)} was not updated, because the function returned None: "
                "return the new value, even if you have changed it in place, or use `delete`"
            )
        plain = self._checked(value)
        whole = self._read and with_undeclared(plain, self._read, self._schema, is_view=True)
        put = Edits().put(self._key, plain if whole is None else whole, **self._options)
        self._refuse_lost_types(value)
        arguments = put.asked(durable=True).arguments | {"update": begun.ticket}
        arguments["keeps_expiry"] = self._keeps_expiry
        return UpdateAsked(
            "board.write", arguments, lambda told: told["replicated"] is not None,
            portion=f"write-{self._tries}",
        )  # fmt: skip

    def cancel_asked(self, begun: Begun) -> BoardAsked:
        """Return the request that lets other updates go ahead, when there is nothing to write."""
        arguments = {"key": self._key, "update": begun.ticket}
        return UpdateAsked(CANCEL, arguments, lambda _: None, portion=f"cancel-{self._tries}")

    def _checked(self, value: Any) -> Any:
        try:
            return checked(value, self._schema)
        except TypeError as error:
            raise TypeError(
                f"{full_prefix(self._key)} was not updated, because the function could not take "
                f"its own result ({error}): return the type with which its parameter is annotated"
            ) from None

    def _refuse_lost_types(self, value: Any) -> None:
        for lost in undeclared_in(value, Shape([Any if self._schema is None else self._schema])):
            if lost.misleads:
                raise TypeError(
                    f"{full_prefix(self._key)} was not updated, because the next update would get "
                    f"{lost.part} as plain data, such as text: annotate the function's parameter "
                    f"with a type that declares `{lost.annotation}`, as in "
                    "`def advance(state: State | None)`"
                )


def type_taken(function: Callable[[Any], Any]) -> Any:
    """Return the annotation of the parameter of an update's function, or None if it has none.

    Raises:
        TypeError: The annotation cannot be evaluated.
    """
    try:
        name = parameters_of(function)[0].name
    except (ValueError, IndexError):  # Some built-in functions have no signature.
        return None
    try:
        hint = hint_of(function_behind(function), name)
    except Unresolved as error:
        raise TypeError(
            f"the annotation of `{name}` in an update's function cannot be evaluated ({error}): "
            "define or import its types at the top level of the module"
        ) from None
    return None if hint is Any else hint


def applied(function: Callable[[Any], Any], value: Any) -> Any:
    """Call an update's function with a value, and return the result.

    Raises:
        TypeError: The function is a coroutine function.
    """
    if iscoroutine(new := function(value)):
        new.close()
        raise TypeError("a blocking update cannot await its function: pass a plain function")
    return new


async def async_applied(function: Callable[[Any], Any | Awaitable[Any]], value: Any) -> Any:
    """As `applied`, but the function may be a coroutine function."""
    new = function(value)
    return await new if isawaitable(new) else new
