"""Serialises the whole memory of a core as an *image*, from which a recording is replayed.

`PeerCore.snapshot` holds only the state that must survive a restart. An image also holds timers,
links, rumours, the effects that wait at the gate, and the state of the random generators. A core
that is thawed from an image continues exactly where the frozen one was.

Injected objects are not part of an image. The caller of `freeze` injects a keyring, a source of
entropy and a store whose `__reduce__` returns `stand_in` and their name. The caller of `thaw`
supplies replacements for them.

An image is a pickle, and people share recordings, so `thaw` treats it as untrusted input. Apart
from a few containers, it creates only objects of the classes in `PACKAGES`, which can do no I/O,
and it calls nothing else. An image cannot name the classes of this module, because it could then
change which classes are allowed. If an image modifies a class, as a pickle can, the image is
refused and the class is restored.
"""

import copyreg
import enum
import functools
import gc
import hashlib
import io
import operator
import pickle
import random
import sys
import types
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import msgspec

import mesh.topic_format
from mesh.core.peer import PeerCore
from mesh.core.schemas import compile_schema
from protocols.errors import MeshError

DIGEST_BYTES = 16
PICKLE_PROTOCOL = 5
PACKAGES = ("protocols.", "mesh.core.", "mesh.definitions.", mesh.topic_format.__name__)
"""The packages whose classes an image may contain. The last two define the plain values of events,
reactions and their filters."""


def _struct(kind: type[msgspec.Struct], fields: dict[str, object]) -> msgspec.Struct:
    """Build a struct from its fields by name."""
    return kind(**fields)


PLAIN: dict[tuple[str, str], object] = {
    (made.__module__, made.__qualname__): made
    for made in (set, frozenset, bytearray, OrderedDict, defaultdict, deque, random.Random)
} | {
    ("msgspec", "Raw"): msgspec.Raw,
    ("msgspec", "UNSET"): msgspec.UNSET,
    ("msgspec._core", "UNSET"): msgspec.UNSET,
    ("msgspec._utils", "rebuild"): _struct,
    (__name__, "_struct"): _struct,
    (compile_schema.__module__, "compile_schema"): compile_schema,
}
"""The types and functions that an image may name, besides the classes of `PACKAGES`."""
_ABSENT = object()
_INJECTED = (__name__, "stand_in")
_FILL = (__name__, "fill")
_METHOD = ("builtins", "getattr")


class NotAnImage(MeshError):
    """The bytes are not a valid image, or another release has made the image."""


def stand_in(name: str) -> object:
    """The placeholder for an injected object in an image. `thaw` replaces it without a call."""
    raise AssertionError(f"{name} is given by whoever thaws")


def freeze(core: PeerCore, write: Callable[[bytes], object]) -> None:
    """Serialise a core between two of its steps, and pass the bytes to `write` in pieces.

    Raises:
        Exception: The core holds an object that cannot be pickled. The error may be of any kind.
    """
    pickler = pickle.Pickler(types.SimpleNamespace(write=write), PICKLE_PROTOCOL)
    pickler.dispatch_table = _reducers()
    # Nothing is dropped meanwhile, so the collector would look at all objects for nothing.
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        pickler.dump(core)
    finally:
        if was_enabled:
            gc.enable()


@functools.cache
def _reducers() -> dict[type, Callable[[Any], Any]]:
    """Return the pickler's reducers. Without them, objects with slots would take twice as long."""
    reducers: dict[type, Callable[[Any], Any]] = {}
    for kind in _classes():
        if issubclass(kind, enum.Enum):
            reducers[kind] = _by_value
        elif issubclass(kind, msgspec.Struct) and kind.__struct_config__.omit_defaults:
            reducers[kind] = _without_defaults
        elif kind.__bases__ == (object,) and _slots(kind):
            reducers[kind] = _reducer(kind)
        elif kind.__module__.startswith(PACKAGES) and kind.__dictoffset__:
            reducers[kind] = _with_own_dictionary
    return reducers


def _with_own_dictionary(made: object) -> object:
    """Take an object apart in the default way, but keep the access to its attributes fast.

    Once anything has read an object's ``__dict__``, CPython keeps its attributes in a dictionary
    that shares its keys with the class (PEP 412). The interpreter has no fast path for those, so
    one image would slow the peer down for good. It has one for an ordinary dictionary.
    """
    object.__setattr__(made, "__dict__", dict(vars(made).items()))
    return made.__reduce_ex__(PICKLE_PROTOCOL)


def _without_defaults(made: msgspec.Struct) -> object:
    """Leave out the defaults. An encoder knows them by identity, so it would not omit a copy."""
    names, defaults = made.__struct_fields__, made.__struct_defaults__
    fields = msgspec.structs.asdict(made)
    for name, default in zip(reversed(names), reversed(defaults), strict=False):
        if fields[name] is default:
            del fields[name]
    return _struct, (type(made), fields)


def _by_value(member: enum.Enum) -> object:
    """Pickle a member by value. Early Python 3.11 would use `getattr`, which `thaw` refuses."""
    return type(member), (member.value,)


def _classes() -> dict[type, None]:
    """All classes of `PACKAGES` that are loaded, and those that their modules name."""
    return {
        kind: None
        for name, module in tuple(sys.modules.items())
        if name.startswith(PACKAGES)
        for kind in vars(module).values()
        if isinstance(kind, type)
    }


def _slots(kind: type) -> tuple[str, ...]:
    """The slots of a class that has several; a single one is not worth it."""
    slots = vars(kind).get("__slots__", ())
    return slots if isinstance(slots, tuple) and len(slots) > 1 else ()


def _reducer(kind: type) -> Callable[[Any], Any]:
    get = operator.attrgetter(*_slots(kind))
    new = operator.attrgetter("__newobj__")(copyreg)  # what pickle has an opcode for
    return lambda made: (new, (kind,), get(made), None, None, fill)


def fill(made: object, state: tuple[object, ...]) -> None:
    """Restore an object's slots from their pickled values."""
    for name, value in zip(_slots(type(made)), state, strict=True):
        setattr(made, name, value)


def thaw(image: bytes, injected: Mapping[str, object]) -> PeerCore:
    """Rebuild a core from its image, as it was when it was frozen.

    Args:
        image: The bytes that `freeze` wrote.
        injected: The replacements for the injected objects, by their `stand_in` names.

    Raises:
        NotAnImage: The image is damaged, is from another release, or has forbidden contents.
    """
    plain = (made for made in PLAIN.values() if isinstance(made, type))
    before = {kind: _contents(kind) for kind in (*_classes(), *plain)}
    try:
        core = _Thawing(io.BytesIO(image), injected).load()
    except Exception as error:  # a pickle fails with errors of any kind
        raise NotAnImage(f"the recorded state of the peer cannot be read: {error}") from error
    finally:
        changed = [kind.__name__ for kind, contents in before.items() if _put_back(kind, contents)]
    if changed:
        raise NotAnImage(f"the recorded state is not valid: it changes the class {changed[0]}")
    if not isinstance(core, PeerCore):
        raise NotAnImage(f"the recorded state is a {type(core).__name__}, not the state of a peer")
    return core


def _contents(kind: type) -> dict[str, object]:
    return {**vars(kind), "__bases__": kind.__bases__}


def _put_back(kind: type, contents: dict[str, object]) -> bool:
    """Undo any changes to a class, and return whether there were any."""
    found = _contents(kind)
    changed = [
        name
        for name in {**contents, **found}
        if found.get(name, _ABSENT) is not contents.get(name, _ABSENT)
    ]
    for name in changed:
        if name in contents:
            type.__setattr__(kind, name, contents[name])
        else:
            type.__delattr__(kind, name)
    return bool(changed)


class _Thawing(pickle.Unpickler):
    """An unpickler that resolves only the names that an image of a core may contain."""

    def __init__(self, file: io.BytesIO, injected: Mapping[str, object]) -> None:
        super().__init__(file)
        self._injected = injected

    def find_class(self, module: str, name: str) -> Any:
        if (module, name) == _INJECTED:
            return self._injected.__getitem__
        if (module, name) == _FILL:
            return fill
        if (module, name) == _METHOD:
            return _method
        known = PLAIN.get((module, name))
        if known is not None:
            return known
        if module.startswith(PACKAGES) and module != __name__:
            # Of modules that are loaded: a core has no others.
            found = getattr(sys.modules.get(module), name, None)
            if isinstance(found, type) and found.__module__ == module:
                return found
        raise pickle.UnpicklingError(f"it names {module}.{name}, which a recording may not contain")


def _method(owner: object, name: str) -> object:
    """Return a bound method, provided that its object's class is in `PACKAGES`."""
    method = getattr(owner, name)
    is_ours = type(owner).__module__.startswith(PACKAGES) and not name.startswith("__")
    if not is_ours or not isinstance(method, types.MethodType):
        raise pickle.UnpicklingError(
            f"it asks for {name} of {type(owner).__name__}, which is not a method that a "
            "recording may use"
        )
    return method


def state_digest(core: PeerCore) -> str:
    """Return a digest of a core's whole state, which is equal exactly if the states are equal.

    Two equal cores may have different images, because equal values may be one object
    in one of them and two in the other.
    """
    digest = hashlib.blake2b(digest_size=DIGEST_BYTES)
    for part in _parts(core):
        digest.update(part)
    return digest.hexdigest()


def _parts(root: object) -> Iterator[bytes]:
    """Yield a canonical encoding of an object and of all objects that it refers to, each once."""
    met: dict[int, int] = {}
    kept: list[object] = []
    todo: list[object] = [root]
    while todo:
        found = todo.pop()
        if isinstance(found, _ATOMS):
            yield repr(found).encode() + b"\n"
            continue
        if isinstance(found, msgspec.Raw):
            yield b"raw " + bytes(found)
            continue
        if not _is_value(found):
            if id(found) in met:
                yield b"again %d\n" % met[id(found)]
                continue
            met[id(found)] = len(met)
            kept.append(found)  # else another object might get its id
        name, parts = _within(found)
        yield f"{name} {len(parts)}\n".encode()
        todo.extend(reversed(parts))


def _is_value(found: object) -> bool:
    """Return whether an object is immutable, so that its value matters but not its identity."""
    if isinstance(found, msgspec.Struct):
        return found.__struct_config__.frozen
    return isinstance(found, tuple | frozenset)


_ATOMS = (type(None), bool, int, float, str, bytes, type, types.FunctionType, msgspec.UnsetType)


def _within(found: object) -> tuple[str, list[Any]]:
    """Return the name of an object's type, and its contents in a deterministic order."""
    name = type(found).__qualname__
    match found:
        case tuple() | list():
            return name, list(found)
        case set() | frozenset():
            return name, sorted(found, key=repr)
        case dict() if type(found) is dict:
            return name, [part for item in found.items() for part in item]
        case msgspec.Struct():
            return name, [getattr(found, field) for field in found.__struct_fields__]
        case types.MethodType():
            return name, [found.__self__, found.__name__]
    # The class is among the arguments, if it is not a stand-in's.
    reduced = found.__reduce_ex__(4)
    assert isinstance(reduced, tuple), "an object without a reduction is a global"
    _, *parts = reduced
    return "object", [list(part) if isinstance(part, Iterator) else part for part in parts]
