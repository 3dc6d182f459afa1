"""What the handler of a join gets."""

from collections.abc import Iterable, Mapping
from typing import TypeVar

T = TypeVar("T")


class Parts(dict[str, T]):
    """The parts that specialists have contributed to one version of an entry, by name.

    A join's handler gets it as its input ``parts``. Declare that as `Parts`, or as
    ``Parts[Finding]`` to have each value converted.

    Attributes:
        missing: The names in the join's ``parts=`` that had not arrived when its time was up. It is
            empty if ``parts=`` is a number.
        is_complete: Whether the join has all the parts, or as many as it has waited for.
        authors: Who has made each part, by its name: the name of the specialist's reaction, or
            ``principal:NAME`` if a worker with a restricted token has run that.
    """

    def __init__(
        self,
        parts: Mapping[str, T] | Iterable[tuple[str, T]] = (),
        missing: Iterable[str] = (),
        is_complete: bool = True,
        authors: Mapping[str, str] | Iterable[tuple[str, str]] = (),
    ) -> None:
        super().__init__(parts)
        self.missing = list(missing)
        self.is_complete = is_complete and not self.missing
        self.authors = dict(authors)
