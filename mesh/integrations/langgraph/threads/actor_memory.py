"""How threads and stores use an actor's memory: as bytes, under names with a common prefix."""

from collections.abc import Iterable, Sequence
from typing import Protocol

from mesh.agent import Context, Refused
from mesh.agent.actors.memory import OPERATIONS_LIMIT, unrecorded
from mesh.agent.masking.redaction import redactor
from mesh.agent.records.step_records import DONE, LABEL_LIMIT, MEMORY
from mesh.local.messages import KeptStep

PREFIX = "langgraph/"


class Source(Protocol):
    """Reads the memory of an actor."""

    async def values(self, names: Sequence[str]) -> list[bytes | None]:
        """Returns the values with these names, and None for each one that does not exist."""

    async def items(self, name: str, start: int, end: int) -> list[bytes]:
        """Returns a part of a list. It is shorter if the list has been deleted."""


class OwnMemory:
    """The memory of the actor whose handler is running. It is also a `Source`."""

    def __init__(self, ctx: Context, *, is_recorded: bool = True) -> None:
        self._memory = ctx.memory if is_recorded else unrecorded(ctx.memory)
        self._superseded: dict[str, str] = {}

    def delete_with(self, name: str, own: str) -> None:
        """Has the step that writes the value `name` also delete one of the handler's own names."""
        self._superseded[name] = own

    async def values(self, names: Sequence[str]) -> list[bytes | None]:
        """Reads values in order, in as few steps as their size allows."""
        found: list[bytes | None] = []
        count = min(len(names), OPERATIONS_LIMIT)
        while len(found) < len(names):
            batch = self._memory.batch()
            for name in names[len(found) : len(found) + count]:
                batch.get(PREFIX + name, type=bytes)
            try:
                found += await batch.commit()
            except Refused as error:
                if error.kind != "TooLarge" or count == 1:
                    raise
                count //= 2
        return found

    async def items(self, name: str, start: int, end: int) -> list[bytes]:
        """Reads a part of a list."""
        try:
            return await self._memory.read(PREFIX + name, start, end - start, type=bytes)
        except Refused as error:
            if error.kind != "MemoryChanged":
                raise
            return []

    async def names(self, prefix: str, after: str = "", limit: int | None = None) -> list[str]:
        """Returns the names that start with a prefix; see `Memory.names`."""
        after = after and PREFIX + after
        names = await self._memory.names(PREFIX + prefix, after=after, limit=limit)
        return [each.removeprefix(PREFIX) for each in names]

    async def write(
        self,
        values: dict[str, bytes | None],
        items: Sequence[tuple[str, bytes]] = (),
        *,
        is_sensitive: bool = False,
    ) -> None:
        """Sets values, deletes those that are None and appends items, in one atomic step."""
        batch = self._memory.batch()
        for name in values:
            if own := self._superseded.pop(name, ""):
                batch.delete(own)  # It comes first, because a step's label is cut off.
        lists: dict[str, list[bytes]] = {}
        for name, item in items:
            lists.setdefault(name, []).append(item)
        written = (*filter(None, values.values()), *(item for _, item in items))
        is_sensitive = is_sensitive or any(map(redactor.found_in, written))
        for name, added in lists.items():
            batch.append(PREFIX + name, *added, sensitive=is_sensitive)
        for name, value in values.items():
            if value is None:
                batch.delete(PREFIX + name)
            else:
                batch.set(PREFIX + name, value, sensitive=is_sensitive)
        await batch.commit()


def has_superseded(steps: Iterable[KeptStep], own: str) -> bool:
    """Whether these steps of a turn include one that `OwnMemory.delete_with` asks for.

    The thread could tell that too, but an attempt may be stopped before it has read the thread.
    """
    label = f"delete {own}, "[:LABEL_LIMIT]
    return any(
        it.kind == MEMORY and it.state == DONE and it.label.startswith(label) for it in steps
    )
