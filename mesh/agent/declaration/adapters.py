"""Handlers from what other frameworks built: callables, graphs, crews, pipelines.

Nothing is imported for it; an object counts by the methods that it has. One that takes its
whole input as its first parameter (``invoke(input)``, ``kickoff(inputs)``, ``run(data)``) is
handed the skill's inputs as one dict; others are called by keyword. The schema comes from type
hints where they say something that travels, else anything is taken.

What an integration makes durable becomes a workflow, whose handler is that integration's.
"""

import copy
import dataclasses
import functools
import inspect
import json
import logging
import typing
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec

from mesh.agent.context.context import Context
from mesh.agent.declaration.call_state import kept_state
from mesh.agent.declaration.isolation import Call, another, copier_of, in_turns, made_anew, owner_of
from mesh.agent.outcome import Result
from mesh.agent.signatures.signature import GIVEN, compile_signature
from mesh.local.ipc.value_encoding import made_plain
from mesh.local.values.annotations import parameters_of
from mesh.local.values.conversion import schema_of
from mesh.local.values.pydantic_types import lifted
from mesh.local.values.sensitive import is_marked
from mesh.packages.extensions import extension, is_loaded

COROUTINES = ("ainvoke", "akickoff", "kickoff_async", "arun", "run_async")
PLAIN = ("invoke", "kickoff", "run")
"""Methods that are looked for in an object, the best first; then it is called itself."""
WHOLE = frozenset({"input", "inputs", "data", "state"})
"""Names of a first parameter that takes the whole input."""
TO_PLAIN = ("to_dict", "dict", "_asdict", "tolist")
"""Methods that make a framework's objects plain, after pydantic's ``model_dump``."""

OPTED_IN = ("pydantic_ai", "langgraph")
"""Integrations of which a durable thing holds an object, so that they are imported already."""

INPUT_TYPES_LIMIT = 16 * 1024
"""Characters of a graph's input schema that describe types; further inputs are only named."""
MESSAGES = {
    "type": "array",
    "items": {
        "type": "object",
        "properties": {"role": {"type": "string"}, "content": {"type": "string"}},
    },
}
"""The usual form of the conversation that a graph takes."""

Parameters = list[inspect.Parameter]


def handler_of(
    thing: Any,
    name: str,
    *,
    loop: str,
    method: str,
    argument: str,
    factory: Callable[[], Any] | None = None,
    shared: bool | None = None,
    is_workflow: bool = False,
) -> Any:
    """A handler that calls a thing.

    Args:
        thing: a callable, or an object with one of the methods above.
        name: of the skill.
        loop: of the agent: ``asyncio`` takes methods that are coroutine functions first.
        method: the one to call, where it is not to be found out.
        argument: the skill's one input, which is handed over itself in place of all inputs.
        factory: what has made the thing, and makes another for each call.
        shared: whether calls may use the thing at once; None if it keeps no data.
        is_workflow: whether the handler becomes a workflow, which cannot take turns.

    Raises:
        TypeError: it cannot be called, its parameters cannot be given by keyword, or it may keep
            data and nothing says how it is shared.
    """
    if inspect.isclass(thing):
        raise TypeError(f"skill {name}: {thing.__name__} is a class: add an instance of it instead")
    durable = None if method else _durable_call(thing)
    if durable is not None:
        if loop != "asyncio":
            raise TypeError(f"skill {name}: its framework needs asyncio: leave out loop={loop!r}")
        if factory is not None:
            durable = made_anew(
                durable,
                lambda: typing.cast(Call, _durable_call(another(thing, factory))),
                is_async=True,
            )
        elif shared is False:
            raise TypeError(f"skill {name}: durable runs cannot take turns: pass factory= instead")
        return _with_graph_inputs(_workflow_of(durable, name, argument), thing)
    call, is_foreign = _callable_of(thing, loop, method)
    if inspect.isfunction(call) and not argument and factory is None and shared is not False:
        return call
    try:
        parameters = parameters_of(call)
    except (TypeError, ValueError):
        raise TypeError(
            f"skill {name}: cannot read the signature of {thing!r}: wrap it in a function of your "
            "own"
        ) from None
    hints, is_async = _hints(call), _is_async(call)
    if factory is not None:
        call = made_anew(
            call, lambda: _callable_of(another(thing, factory), loop, method)[0], is_async=is_async
        )
    elif shared is False:
        call = in_turns(call, is_async=is_async)
    elif shared is None and (copier := copier_of(call)):
        call = made_anew(call, copier, is_async=is_async)
    elif shared is None and (why := kept_state(owner_of(call))):
        in_turn = "" if is_workflow else "shared=False for one call at a time, or "
        raise TypeError(
            f"skill {name}: say how its object is shared, because {why}. Only factory= keeps "
            "callers apart: pass a class or a function that builds an object for each call. If "
            f"they may see each other's data, pass {in_turn}shared=True for calls that overlap"
        )
    first = parameters[0] if parameters else None
    if first is not None and (argument or (is_foreign and first.name in WHOLE)):
        handler = _taking_all(call, name, first, hints, argument)
    else:
        handler = _by_keyword(call, name, parameters, hints)
    if is_foreign or argument:
        _simplify(handler)
    compile_signature(handler, Context)
    return _with_graph_inputs(handler, thing)


def _is_async(call: Call) -> bool:
    is_declared = any(map(inspect.iscoroutinefunction, (call, type(call).__call__)))
    return is_declared or getattr(call, "__name__", "") in COROUTINES


def name_of(thing: Any) -> str:
    """What a thing is called by itself; "" where it is not."""
    own = getattr(thing, "__name__", None) or getattr(thing, "name", None)
    return own if isinstance(own, str) and own != "<lambda>" else ""


def description_of(thing: Any) -> str | None:
    """What an object says of itself; None where its handler's docstring does."""
    if inspect.isroutine(thing):
        return None
    described = getattr(thing, "description", None)
    return described if isinstance(described, str) else ""


def _durable_call(thing: Any) -> Callable[[Any], Any] | None:
    """The coroutine function by which an integration runs a thing in a workflow, if one does."""
    roles = [role for role in OPTED_IN if is_loaded(role)]
    is_of_sdk = any(kind.__module__ == "agents.agent" for kind in type(thing).__mro__)
    runs_itself = callable(thing) or any(hasattr(thing, name) for name in (*COROUTINES, *PLAIN))
    if is_of_sdk and not runs_itself:
        roles.append("openai_agents")
    return next(filter(None, (extension(role).durable_call(thing) for role in roles)), None)


def _workflow_of(call: Callable[[Any], Any], name: str, argument: str) -> Any:
    (first,) = parameters_of(call)
    if first.name not in WHOLE:
        argument = argument or first.name
    handler = _taking_all(call, name, first, _hints(call), argument)
    context = inspect.Parameter("ctx", inspect.Parameter.POSITIONAL_ONLY, annotation=Context)
    _sign(handler, [context, *handler.__signature__.parameters.values()], Any)
    handler.__mesh_workflow__ = True
    return handler


def _with_graph_inputs(handler: Any, thing: Any) -> Any:
    """Lists the inputs of a LangGraph graph in the schema of a handler that takes anything.

    The schema describes and never refuses: a graph takes missing keys, None, and whatever its
    reducers and validators can convert.
    """
    builder = getattr(thing, "builder", None)
    state, schemas = getattr(builder, "input_schema", None), getattr(builder, "schemas", None)
    if not (isinstance(state, type) and isinstance(schemas, dict) and state in schemas):
        return handler
    signature = compile_signature(handler, Context)
    schema = json.loads(signature.input_schema)
    if schema.get("properties"):
        return handler
    for name, channel in schemas[state].items():
        # Values that LangGraph manages itself are not channels, and take no input.
        if name != "__root__" and hasattr(channel, "UpdateType"):
            schema = _with_input(schema, name, channel)
    setattr(handler, GIVEN, (json.dumps(schema, separators=(",", ":")), signature.output_schema))
    return handler


def _with_input(schema: dict[str, Any], name: str, channel: Any) -> dict[str, Any]:
    def extended(described: dict[str, Any]) -> dict[str, Any]:
        properties = {**schema.get("properties", {}), name: described}
        return lifted(copy.deepcopy({**schema, "properties": properties}))

    with suppress(TypeError, ValueError, NameError):  # its type cannot travel
        reducer = getattr(channel, "operator", None)
        is_chat = getattr(reducer, "__module__", "") == "langgraph.graph.message"
        usual = MESSAGES if is_chat else schema_of(channel.UpdateType)
        typed = extended({"anyOf": [usual, {}]})
        # A sensitive input would be refused in the graph's output, which repeats its state.
        if usual and len(text := json.dumps(typed)) <= INPUT_TYPES_LIMIT and not is_marked(text):
            return typed
    return extended({})


def _callable_of(thing: Any, loop: str, method: str) -> tuple[Callable[..., Any], bool]:
    """What is called, and whether it is a framework's method."""
    if inspect.isroutine(thing) or isinstance(thing, functools.partial):
        return thing, False
    names = (*COROUTINES, *PLAIN) if loop == "asyncio" else (*PLAIN, *COROUTINES)
    for name in (method,) if method else names:
        found = getattr(thing, name, None)
        if callable(found):
            return found, True
    if method:
        raise TypeError(f"{thing!r} has no method {method}")
    if callable(thing):
        return thing, False
    raise TypeError(
        f"{thing!r} is not callable, and has none of the methods "
        f"{', '.join((*PLAIN, *COROUTINES))}: wrap it in a function of your own"
    )


def _hints(call: Any) -> dict[str, Any]:
    """Its hints as types; empty where they cannot be resolved."""
    while isinstance(call, functools.partial):
        call = call.func
    if not inspect.isroutine(call):
        call = type(call).__call__
    try:
        hints = typing.get_type_hints(call, include_extras=True)
    except (NameError, TypeError, AttributeError) as error:
        # Using the other hints would give an unchanged program other schemas than the stored ones.
        if "-packages" not in getattr(getattr(call, "__code__", None), "co_filename", "-packages"):
            logging.getLogger("mesh.agent").warning(
                "the annotations of %s cannot be resolved (%s), so its inputs and its result are "
                "plain data: import those types outside `if TYPE_CHECKING`, and give the skill a "
                "new version",
                call.__qualname__,
                error,
            )
        return {}
    # What a generic class leaves open could be anything.
    return {name: Any if isinstance(h, typing.TypeVar) else h for name, h in hints.items()}


def _taking_all(
    call: Callable[..., Any],
    name: str,
    first: inspect.Parameter,
    hints: dict[str, Any],
    argument: str,
) -> Any:
    by_name = first.kind is first.KEYWORD_ONLY
    hint = hints.get(first.name, Any)
    fields = _fields(hint)

    def all_of(*context: Any, **inputs: Any) -> Any:
        whole: Any = inputs
        if argument:
            whole = inputs[argument]
        elif fields and not typing.is_typeddict(hint):
            whole = hint(**inputs)
        return call(**{first.name: whole}) if by_name else call(whole)

    keyword = inspect.Parameter.KEYWORD_ONLY
    if argument:
        parameters = [inspect.Parameter(argument, keyword, annotation=hint)]
    else:
        parameters = fields or [inspect.Parameter("inputs", inspect.Parameter.VAR_KEYWORD)]
    return _described(all_of, call, name, parameters, hints.get("return", Any))


def _fields(hint: Any) -> Parameters:
    """The fields of a type that stands for an object of inputs; none for other types."""
    keyword = inspect.Parameter.KEYWORD_ONLY
    empty = inspect.Parameter.empty
    if typing.is_typeddict(hint):
        hints = typing.get_type_hints(hint)
        if set(hint.__required_keys__) != set(hints):
            return []  # a key that may be missing is no input with a default
        return [inspect.Parameter(key, keyword, annotation=hints[key]) for key in hints]
    if not (isinstance(hint, type) and dataclasses.is_dataclass(hint)):
        return []
    hints = typing.get_type_hints(hint)
    parameters = []
    for field in dataclasses.fields(hint):
        default = empty if field.default is dataclasses.MISSING else field.default
        if field.default_factory is not dataclasses.MISSING:
            default = field.default_factory()
        parameters.append(
            inspect.Parameter(field.name, keyword, annotation=hints[field.name], default=default)
        )
    return parameters


def _by_keyword(
    call: Callable[..., Any], name: str, parameters: Parameters, hints: dict[str, Any]
) -> Any:
    kept = [
        parameter.replace(annotation=hints.get(parameter.name, parameter.empty))
        for parameter in parameters
        if parameter.kind is not parameter.VAR_POSITIONAL
    ]
    return _described(call, call, name, kept, hints.get("return", Any))


def _described(
    function: Callable[..., Any], call: Any, name: str, parameters: Parameters, returned: Any
) -> Any:
    """A function that does what another does, makes its result plain, and has this signature."""

    async def awaits(*context: Any, **inputs: Any) -> Any:
        return plain(await function(*context, **inputs))

    def calls(*context: Any, **inputs: Any) -> Any:
        return plain(function(*context, **inputs))

    described: Any = awaits if _is_async(call) else calls
    described.__name__ = described.__qualname__ = name
    described.__doc__ = inspect.getdoc(call)
    _sign(described, parameters, returned)
    return described


def _sign(handler: Any, parameters: Parameters, returned: Any) -> None:
    handler.__signature__ = inspect.Signature(parameters, return_annotation=returned)
    annotations = {p.name: p.annotation for p in parameters if p.annotation is not p.empty}
    handler.__annotations__ = {**annotations, "return": returned}


def _simplify(handler: Any) -> None:
    """Leaves out hints of a framework's own that say nothing which could travel."""
    signature: inspect.Signature = handler.__signature__
    anything = [inspect.Parameter("inputs", inspect.Parameter.VAR_KEYWORD)]
    unhinted = [p.replace(annotation=p.empty) for p in signature.parameters.values()]
    hinted = list(signature.parameters.values())
    for parameters, returned in (
        (hinted, signature.return_annotation),
        (hinted, Any),
        (unhinted, Any),
        (anything, Any),
    ):
        _sign(handler, parameters, returned)
        try:
            compile_signature(handler, Context)
        except (TypeError, NameError):
            continue
        return


def plain(value: Any) -> Any:
    """A framework's result as plain values; a `Result` is left as it is."""
    if isinstance(value, Result):
        return value
    return msgspec.to_builtins(value, str_keys=True, enc_hook=_made_plain)


def _made_plain(value: Any) -> Any:
    if callable(getattr(value, "model_dump", None)):
        return value.model_dump(mode="json")
    for name in TO_PLAIN:
        method = getattr(value, name, None)
        if callable(method):
            return method()
    try:
        return made_plain(value)
    except TypeError:
        raise TypeError(
            f"a result of type {type(value).__name__} cannot be serialised: add a function that "
            "returns the parts that you need as plain values"
        ) from None
