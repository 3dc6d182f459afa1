"""Compares a value with the one that a reader would get, and refuses it if they differ.

A conversion that the type asks for is no change: a dict may become a dataclass, a tuple a list,
and anything at a place without a type becomes plain. The messages name types and places, but
never values, which may be secret.
"""

import datetime
import enum
from collections import deque
from collections.abc import Iterable, Mapping
from typing import Any

from mesh.local.record_fields import has_post_init, is_model, is_secret, keys_of
from mesh.local.stable_sets import in_order
from mesh.local.values.shapes import Shape
from mesh.local.values.time_zones import zone_name

_REBUILT = (
    "would arrive changed, because a validator, a serialiser or __post_init__ changes it again, or "
    "its field is not written: make that code idempotent, or use a type without it"
)
_STATE = (str, int, float, bytes, type(None), datetime.date, list, tuple, dict, set, frozenset)
"""The types of the attributes that are compared besides a record's fields. Attributes of other
types may be locks or connections."""


class Changed(ValueError):
    """A value would be changed on its way to the reader.

    Attributes:
        steps: the path to the changed part, from the outside in.
    """

    def __init__(self, why: str) -> None:
        """`why` is the reason, without the path."""
        super().__init__(why)
        self.steps: list[str] = []

    def told(self) -> str:
        """Return the error's message, followed by the path of the changed part."""
        return f"{self} - at `${''.join(self.steps)}`"


class Comparison:
    """One comparison of a value that is sent with the value that would arrive.

    Attributes:
        skipped_post_init: a dict stands for a record with a ``__post_init__``, which has not run.
    """

    def __init__(self, *, allows_other_classes: bool = False) -> None:
        """With `allows_other_classes`, a record outside models may be of another class."""
        self._allows_other_classes = allows_other_classes
        self._models: list[tuple[Any, str]] = []
        """The model and field of each level of models around the present place."""
        self._seen: set[tuple[int, int]] = set()
        self.skipped_post_init = False

    def check(self, sent: Any, came: Any) -> None:
        """Compare the value that is sent with the value that would arrive.

        Raises:
            Changed: they differ.
        """
        kind: type = type(sent)
        arrived: type = type(came)
        if sent is came:
            return
        if is_secret(kind) and is_secret(type(came)):
            self.check(sent.get_secret_value(), came.get_secret_value())
        elif keys_of(arrived) is not None:
            self._check_record(sent, came, arrived)
        elif isinstance(sent, Mapping) and isinstance(came, Mapping):
            self._check_mapping(sent, came)
        elif isinstance(sent, set | frozenset) and isinstance(came, set | frozenset):
            self._check_items(in_order(sent), in_order(came))
        elif isinstance(sent, list | tuple | deque) and isinstance(came, list | tuple | deque):
            self._check_class(sent, came)
            self._check_items(sent, came)
        elif kind is type(came) or (kind, type(came)) == (int, float):
            if not _is_equal(sent, came):
                raise Changed(f"a value of type {kind.__name__} {_why(sent, came)}")
        else:
            self._check_class(sent, came)

    def _at(self, step: str, sent: Any, came: Any) -> None:
        try:
            self.check(sent, came)
        except Changed as changed:
            changed.steps.insert(0, step)
            raise

    def _check_class(self, sent: Any, came: Any) -> None:
        """Refuse a member of a union in a model that would be read as another member."""
        if self._models and type(sent) is not type(came):
            model, name = self._models[-1]
            declared = Shape([model.model_fields[name].annotation]).classes()
            if type(sent) in declared and type(came) in declared and object not in declared:
                raise Changed(
                    f"a value of type {type(sent).__name__} would arrive as "
                    f"{type(came).__name__}, because both are written alike: declare one of them"
                )

    def _check_items(self, sent: Iterable[Any], came: Iterable[Any]) -> None:
        sent, came = list(sent), list(came)
        if len(sent) != len(came):
            raise Changed(f"the number of items {_REBUILT}")
        for index, pair in enumerate(zip(sent, came, strict=True)):
            self._at(f"[{index}]", *pair)

    def _check_mapping(self, sent: Mapping[Any, Any], came: Mapping[Any, Any]) -> None:
        if len(sent) != len(came):
            raise Changed(f"the number of keys {_REBUILT}")
        arrived = {key: key for key in came}
        for (key, each), in_turn in zip(sent.items(), came, strict=True):
            other = arrived.get(key, in_turn) if sent.keys() == came.keys() else in_turn
            self._at(f".{key}", key, other)
            self._at(f".{key}", each, came[other])

    def _check_record(self, sent: Any, came: Any, arrived: type) -> None:
        kind: type = type(sent)
        keys = keys_of(arrived) or {}
        if keys_of(kind) is None:
            self.skipped_post_init |= has_post_init(arrived)
            if isinstance(sent, Mapping) and not has_post_init(arrived) and not is_model(arrived):
                for name, key in keys.items():
                    if key in sent:
                        self._at(f".{key}", sent[key], getattr(came, name, None))
            return
        if (id(sent), id(came)) in self._seen:
            return
        self._seen.add((id(sent), id(came)))
        if not _is_same_class(kind, arrived) and (self._models or not self._allows_other_classes):
            raise Changed(
                f"a {kind.__name__} would arrive as a {arrived.__name__}: name its own class in "
                f"the annotation, as in {arrived.__name__} | {kind.__name__}"
            )
        for name in keys:
            if hasattr(sent, name):
                self._check_field(sent, came, name)
        state = _state_of(came)
        for name, each in _state_of(sent).items():
            if name not in keys and name in state and isinstance(each, _STATE):
                self._at(f".{name}", each, state[name])

    def _check_field(self, sent: Any, came: Any, name: str) -> None:
        field, arrived = getattr(sent, name), getattr(came, name, None)
        if not is_model(type(came)):
            self._at(f".{name}", field, arrived)
            return
        self._models.append((type(came), name))
        try:
            self._at(f".{name}", field, arrived)
        except Changed as changed:
            if type(came).model_fields[name].exclude:
                changed.args = ("a field with exclude=True would be lost: remove that option",)
            raise
        finally:
            self._models.pop()


def _is_same_class(sent: type, came: type) -> bool:
    """Pydantic makes a class of each ``Box[int]``, which counts as `Box`."""
    first, second = (
        getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind
        for kind in (sent, came)
    )
    return first is second


def _state_of(record: Any) -> dict[str, Any]:
    """The attributes of a record, with a model's private and extra ones."""
    names = ("__dict__", "__pydantic_private__", "__pydantic_extra__")
    tables = [getattr(record, name, None) or {} for name in names]
    return {key: each for table in tables for key, each in table.items()}


def _is_equal(sent: Any, came: Any) -> bool:
    if isinstance(sent, datetime.datetime):
        # == says no for any time that a zone's clocks repeat or skip.
        offsets = [each.utcoffset() or datetime.timedelta() for each in (sent, came)]
        apart = sent.replace(tzinfo=None) - came.replace(tzinfo=None)
        return bool(apart == offsets[0] - offsets[1]) and zone_name(sent) == zone_name(came)
    compare: Any = type(sent).__eq__
    if compare is object.__eq__ and not isinstance(sent, enum.Enum):
        return True  # it is equal only to itself, so nothing can be told
    return bool(sent == came) or str(sent) == str(came)  # NaN is not equal to itself


def _why(sent: Any, came: Any) -> str:
    if type(sent) is not type(came):
        return "is too large to arrive unchanged as a float: declare an int"
    return _REBUILT
