"""Prints what programs can rely on: names and parameters, verbs and flags, and local messages.

Its arguments are the modules to look at, each as ``module`` or ``module:name``.
"""

import contextlib
import functools
import importlib
import inspect
import json
import sys
import typing

import msgspec

PROTOCOLS = ("__enter__", "__aenter__", "__await__", "__iter__", "__aiter__")
VERBATIM = (bool, int, float, str, type(None))


def parameters(call):
    """Name, kind and default of each; None where Python does not tell."""
    try:
        found = inspect.signature(call).parameters.values()
    except (TypeError, ValueError):
        return None
    return [
        [
            each.name,
            each.kind.name,
            each.default is not each.empty,
            each.default if isinstance(each.default, VERBATIM) else None,
        ]
        for parameter in found
        for each in unpacked(parameter)
    ]


def unpacked(parameter):
    """The keywords that ``**options: Unpack[Options]`` stands for; else the parameter itself."""
    if typing.get_origin(parameter.annotation) is not typing.Unpack:
        return [parameter]
    (options,) = typing.get_args(parameter.annotation)
    return [
        parameter.replace(name=name, kind=parameter.KEYWORD_ONLY, annotation=hint, default=None)
        for name, hint in typing.get_type_hints(options).items()
    ]


def members(kind):
    """The public members of a class, and how each is called; of what properties give, too."""
    found = {"": parameters(kind)}
    for name in dir(kind):
        member = inspect.getattr_static(kind, name)
        if name.startswith("_") and name not in PROTOCOLS:
            continue
        if isinstance(member, property | functools.cached_property):
            found[name] = None
            given = given_by(member)
            if given is not None:
                found |= {
                    f"{name}.{below}": call for below, call in members(given).items() if below
                }
        else:
            call = getattr(member, "__func__", member)
            found[name] = parameters(call) if callable(call) else None
    return found


def inherited(kind):
    """The members that a class has from a framework, whose releases may change them."""
    homes = {name: base.__module__ for base in reversed(kind.__mro__) for name in vars(base)}
    frameworks = ("agents", "langgraph", "pydantic_ai")
    return [name for name, home in homes.items() if home.startswith(frameworks)]


def given_by(member):
    """The class of ours that a property gives, such as the blackboard of a client."""
    getter = getattr(member, "fget", None) or member.func
    try:
        given = typing.get_type_hints(getter).get("return")
    except NameError:  # known to type checkers alone
        return None
    is_ours = isinstance(given, type) and given.__module__.startswith("mesh.")
    return given if is_ours else None


def module_surface(name):
    name, _, only = name.partition(":")
    module = importlib.import_module(name)
    found = {}
    listed = [only] if only else getattr(module, "__all__", None)
    for each in listed or dir(module):
        value = getattr(module, each)
        home = getattr(value, "__module__", None) or type(value).__module__
        if each.startswith("_") or not (listed or home.startswith(("mesh", "msgspec"))):
            continue
        is_class = isinstance(value, type)
        found[each] = {
            "bases": [base.__name__ for base in value.__mro__] if is_class else [],
            "inherited": inherited(value) if is_class else [],
            "members": members(value) if is_class else {"": parameters(value)},
        }
    return found


def verbs(command, path=()):
    """Every verb with its options and arguments, and what each of them takes."""
    for name, each in getattr(command, "commands", {}).items():
        yield from verbs(each, (*path, name))
    if command.params or not getattr(command, "commands", {}):
        yield (
            " ".join(path),
            {
                (min(each.opts) if each.param_type_name == "option" else f"<{number}>"): {
                    "spellings": sorted([*each.opts, *each.secondary_opts]),
                    "takes_a_value": not getattr(each, "is_flag", False),
                    "required": each.required,
                    "repeats": each.multiple if each.param_type_name == "option" else each.nargs,
                }
                for number, each in enumerate(command.params)
            },
        )


def messages(module):
    """The fields of each local message and of its parts, with their defaults."""
    for name, kind in vars(module).items():
        if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
            fields = msgspec.structs.fields(kind)
            yield kind.__struct_config__.tag or name, {it.encode_name: default(it) for it in fields}


def default(field):
    """A field's default as it would travel."""
    if field.required:
        return "required"
    value = field.default_factory() if field.default is msgspec.NODEFAULT else field.default
    if value is msgspec.UNSET:
        return "left out"
    return repr(msgspec.msgpack.decode(msgspec.msgpack.encode(value)))


import typer  # noqa: E402

from mesh.cli.app import app  # noqa: E402

surface = {"modules": {name: module_surface(name) for name in sys.argv[1:]}}
surface["messages"] = dict(messages(importlib.import_module("mesh.local.messages")))
surface["verbs"] = dict(verbs(typer.main.get_command(app)))
with contextlib.suppress(BrokenPipeError):
    json.dump(surface, sys.stdout)
    print()
