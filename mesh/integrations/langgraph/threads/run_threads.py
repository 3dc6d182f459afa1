"""The threads that end with their run: LangGraph's in-memory saver, with copying and pruning."""

from collections.abc import Sequence
from copy import deepcopy
from typing import Any

from langgraph.checkpoint.memory import InMemorySaver

from mesh.integrations.langgraph.threads.pruning import outline_of, remaining


class RunThreads(InMemorySaver):
    """Holds what the records of a `Log` have come to, in the order in which they were written."""

    def newest(self) -> dict[str, dict[str, str]]:
        """Returns the id of the checkpoint that was written last, by thread and namespace."""
        return {
            thread_id: {namespace: next(reversed(ids)) for namespace, ids in thread.items() if ids}
            for thread_id, thread in self.storage.items()
            if any(thread.values())
        }

    def copy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        """Gives an empty thread the checkpoints, values and writes of another."""
        self.storage[target_thread_id] = deepcopy(self.storage[source_thread_id])
        tables: tuple[dict[Any, Any], ...] = (self.writes, self.blobs)
        for table in tables:
            for key in [key for key in table if key[0] == source_thread_id]:
                table[target_thread_id, *key[1:]] = deepcopy(table[key])

    def thin_out(self, thread_ids: Sequence[str], run_ids: Sequence[str] | None) -> None:
        """Deletes all checkpoints of these threads but the `remaining` ones."""
        for thread_id in thread_ids:
            thread, outlines = self.storage[thread_id], []
            for namespace, saved in thread.items():
                where = {"thread_id": thread_id, "checkpoint_ns": namespace}
                for id, (_, _, parent) in saved.items():
                    if each := self.get_tuple({"configurable": {**where, "checkpoint_id": id}}):
                        outlines += [outline_of(namespace, parent, each.checkpoint, each.metadata)]
            for namespace, id in {each[:2] for each in outlines} - remaining(outlines, run_ids):
                del thread[namespace][id]
                self.writes.pop((thread_id, namespace, id), None)
