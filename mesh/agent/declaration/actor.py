"""Actors as agent authors declare them: a type, the input that is its key, and its handlers."""

import json
import re
from collections.abc import Callable
from typing import Any, TypeVar, Unpack, get_args, overload

from mesh.agent.actors.memory import checked_name
from mesh.agent.actors.turn import ActorTerms, Busy
from mesh.agent.context.steps import begin_turn
from mesh.agent.declaration.handler_options import HandlerOptions
from mesh.agent.signatures.signature import Signature
from mesh.local.errors import Refused
from mesh.local.options import typed
from mesh.local.parsing.durations import Duration, retention_ms_of
from mesh.local.parsing.keywords import check_keywords
from mesh.local.values.annotations import wraps_handler
from mesh.local.values.sensitive import is_marked

F = TypeVar("F", bound=Callable[..., Any])

QUERY_RETENTION = "1m"
_TYPE = re.compile(r"(?!mesh\.)[A-Za-z0-9_.-]{1,64}")


class Actor:
    """A type of actor, which `Agent.actor` returns.

    Each key, such as a customer's id, has its own durable state and its own queue of calls.

    Attributes:
        type: The name of the type.
        key: The name of the input that holds the key.
    """

    def __init__(
        self,
        workflow: Callable[..., Any],
        type: str,
        key: str,
        expire: Duration | None,
    ) -> None:
        self.type = typed("type", type, str)
        self.key = typed("key", key, str)
        if not _TYPE.fullmatch(self.type):
            raise ValueError(
                f"{type!r} is not a valid type of actor: use 1 to 64 letters, digits, '_', '.' "
                "and '-', and do not start with 'mesh.'"
            )
        try:
            expire_ms = 0 if expire is None else retention_ms_of(expire)
        except (TypeError, ValueError):
            raise ValueError(
                f"actor {type}: expire must be a duration between one second and 31 years, with a "
                f'unit, such as "30d", not {expire!r}'
            ) from None
        self._workflow = workflow
        self._terms = ActorTerms(self.type, self.key, expire_ms=expire_ms)

    def __repr__(self) -> str:
        return f"Actor({self.type!r}, key={self.key!r})"

    @overload
    def handler(self, function: F, /) -> F: ...

    @overload
    def handler(
        self,
        /,
        *,
        name: str | None = None,
        busy: Busy = "queue",
        keep_partial: str | None = None,
        **options: Unpack[HandlerOptions],
    ) -> Callable[[F], F]: ...

    def handler(
        self,
        function: Any = None,
        /,
        *,
        name: str | None = None,
        busy: Busy = "queue",
        keep_partial: str | None = None,
        **options: Unpack[HandlerOptions],
    ) -> Any:
        """Registers a workflow as a handler. Calls with the same key run one at a time, in order.

        One such call is a turn, and it holds the key like a lock while it runs.

        Args:
            function: The handler, if the decorator is used without parentheses.
            name: The workflow's name. The default is the function's name.
            busy: What a call does if another turn has the key. With ``"queue"`` it waits, with
                ``"reject"`` it fails, and with ``"interrupt"`` it cancels that turn. With
                ``"steer"`` it waits, but the running turn can call `Turn.steering` to handle the
                waiting call's input itself. Both calls then get that turn's outcome.
            keep_partial: The name of a list in the memory, such as ``"messages"``. If a turn is
                cancelled or interrupted, the text that it has yielded and not stored there is
                appended as ``{"role": "assistant", "content": text}``, before the next turn starts.
            **options: The options of `Agent.workflow`, except ``cache``.

        Raises:
            TypeError: The key is not a required input of type ``str`` or ``int``.
            ValueError: An option is invalid.
        """
        check_keywords(self.handler, options, HandlerOptions)
        if busy not in get_args(Busy):
            choices = ", ".join(map(repr, get_args(Busy)))
            raise ValueError(f"actor {self.type}: busy must be one of {choices}, not {busy!r}")
        try:
            kept = "" if keep_partial is None else checked_name(keep_partial)
        except (TypeError, Refused):
            raise ValueError(
                f"actor {self.type}: keep_partial must name a list in the actor's memory, such as "
                f'"messages", not {keep_partial!r}'
            ) from None
        terms = self._terms._replace(busy=busy, keep_partial=kept)
        return self._declared(function, name, terms, options)

    @overload
    def query(self, function: F, /) -> F: ...

    @overload
    def query(
        self, /, *, name: str | None = None, **options: Unpack[HandlerOptions]
    ) -> Callable[[F], F]: ...

    def query(
        self, function: Any = None, /, *, name: str | None = None, **options: Unpack[HandlerOptions]
    ) -> Any:
        """Registers a workflow that reads the actor's memory without waiting for a running call.

        Args:
            function: The handler, if the decorator is used without parentheses.
            name: The workflow's name. The default is the function's name.
            **options: The options of `Agent.workflow`, except ``cache``. The default
                ``retention`` is one minute.
        """
        if "busy" in options:
            raise TypeError(f"actor {self.type}: a query never waits for a turn, so remove busy=")
        check_keywords(self.query, options, HandlerOptions)
        options.setdefault("retention", QUERY_RETENTION)
        return self._declared(function, name, self._terms._replace(query=True), options)

    def _declared(
        self, function: Any, name: str | None, terms: ActorTerms, options: HandlerOptions
    ) -> Any:
        if options.get("cache") is not None:
            raise ValueError(
                f"actor {self.type}: cache= is not allowed, because the result of a call depends "
                "on the actor's memory: cache a skill that the handler calls"
            )
        return self._workflow(function, name=name, actor=terms, **options)


def as_turn(
    function: Callable[..., Any], terms: ActorTerms, signature: Callable[[], Signature]
) -> Callable[..., Any]:
    """Returns a handler that gives its context the actor, and then runs `function`."""

    @wraps_handler(function)
    async def turn(*context: Any, **inputs: Any) -> Any:
        if context:
            begin_turn(context[0], terms, signature())
        return await function(*context, **inputs)

    return turn


def check_key(skill: str, terms: ActorTerms, input_schema: str) -> None:
    """Checks that a skill has an input that can be its actor's key.

    Raises:
        TypeError: It has none.
    """
    schema, key = json.loads(input_schema), terms.key
    said = f"skill {skill}: the input {key!r} is the key of the actor {terms.type}, so"
    if key not in schema.get("required", ()):
        raise TypeError(f"{said} the function needs a parameter `{key}: str` without a default")
    own = schema.get("properties", {}).get(key, {})
    if is_marked(json.dumps(own)):
        raise TypeError(
            f"{said} it is shown in lists and errors and cannot be sensitive: use an id or a hash"
        )
    for choice in own.get("anyOf", [own]):
        found = schema.get("$defs", {}).get(choice.get("$ref", "").rpartition("/")[2], choice)
        if found.get("type", "string") not in ("string", "integer"):
            raise TypeError(f"{said} it must be a str or an int, not of type {found['type']}")
