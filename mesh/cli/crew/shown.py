"""Remembers what `mesh crew show ITEM` has printed for this user, which their next order names.

A look counts for one order. People also answer what a run or a notification has told them, without
such a look. That order names the item as it stands, but only the orders that its person has been
shown or has given. So it is refused if a colleague has come first.
"""

import os

import msgspec

from mesh.crew.errors import CrewError
from mesh.crew.orders import Records, Seen
from mesh.crew.records import Names, Order, digest
from mesh.external_programs.checkouts import state_folder


class _Known(msgspec.Struct, frozen=True):
    """The content of a file: the latest look, or once that is used, the keys of known orders."""

    look: Seen | None = None
    orders: frozenset[str] = frozenset()


class Shown:
    """This user's knowledge of one item. It is kept outside the repository, which `--dir` lacks."""

    def __init__(self, names: Names, id: str, person: str) -> None:
        self._file = state_folder() / "shown" / f"{digest(names.crew, id, person)}.json"
        self._person = person

    def remember(self, seen: Seen) -> None:
        """Record that the user has been shown the item."""
        self._write(_Known(seen))

    def remember_order(self, order: Order) -> None:
        """Record that the user has given an order, and so expects the item to change."""
        self._write(_Known(None, frozenset([*(order.seen or ()), order.key])))

    def seen(self, records: Records) -> Seen:
        """Return what the user's next order names."""
        try:
            known = msgspec.json.decode(self._file.read_bytes(), type=_Known)
        except FileNotFoundError:
            known = _Known()
        except (OSError, msgspec.MsgspecError) as error:
            raise CrewError(
                f"cannot read {self._file} ({error}): look at the item with `mesh crew show`"
            ) from None
        keys = {it.key for it in records.orders if it.by == self._person or it.key in known.orders}
        return known.look or msgspec.structs.replace(records.seen, orders=frozenset(keys))

    def _write(self, known: _Known) -> None:
        new = self._file.with_suffix(f".{os.getpid()}")
        try:
            new.parent.mkdir(parents=True, exist_ok=True)
            new.write_bytes(msgspec.json.encode(known))
            new.replace(self._file)
        except OSError as error:
            raise CrewError(
                f"cannot record what you have seen in {new.parent} ({error}): set XDG_STATE_HOME "
                "to a folder that you can write"
            ) from None
