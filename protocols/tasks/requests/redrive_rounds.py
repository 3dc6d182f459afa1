"""Orders a redrive that spans partitions: shared children go on before their callers.

A workflow whose keyed child lives in another partition has only a stand-in for it, so its leader
cannot redrive that child. The leader names the child instead. The next round asks for the child,
and the round after that asks for the caller again, and says what became of the child.
"""

from msgspec.structs import replace

from protocols.tasks.messages import REDRIVEN_LIMIT, RedriveTold, RedriveWanted
from protocols.tasks.operations.redrive import UNKNOWN_HERE

ROUNDS_LIMIT = 16
"""Each level of shared children takes two rounds."""


class RedriveRounds:
    """Collects the members' answers to one redrive, and plans its further rounds of requests.

    Attributes:
        redriven: The tasks that were redriven.
        has_more: Whether a member has more tasks to redrive than one request takes.
    """

    def __init__(self, wanted: tuple[str, ...]) -> None:
        self.redriven: dict[str, None] = {}
        self.has_more = False
        self._reasons = dict.fromkeys(wanted, UNKNOWN_HERE)
        """Why tasks are not redriven."""
        self._waiting: dict[str, dict[str, None]] = {}
        """The shared children that each task waits for."""
        self._shared: dict[str, None] = {}
        """The shared children that have been asked for."""
        self._resumed: dict[str, None] = {}
        self._gone: dict[str, None] = {}
        self._objections: dict[str, str] = {}
        """Why shared children cannot go on."""
        self._answered: set[str] = set()
        """The tasks of this round that some member has said that it has."""
        self._rounds = 1

    @property
    def has_room(self) -> bool:
        """Whether the answer to the client can name further tasks."""
        return len(self.redriven) + len(self._reasons) < REDRIVEN_LIMIT

    def told(self, asked: RedriveWanted, message: RedriveTold) -> None:
        """Record which tasks one member has redriven or refused, and what they wait for."""
        self.redriven |= dict.fromkeys(message.tasks)
        self._resumed |= dict.fromkeys(message.resumed)
        for task, child in message.waiting:
            self._waiting.setdefault(task, {})[child] = None
        self._answered.update(message.tasks, message.resumed)
        self._answered.update(task for task, reason in message.refused if reason != UNKNOWN_HERE)
        shared = frozenset(asked.shared)
        for task, reason in message.refused:
            if task in shared:
                self._objections[task] = reason
            elif reason != UNKNOWN_HERE or task not in self._reasons:
                self._reasons[task] = reason

    def rest_of(self, asked: RedriveWanted) -> RedriveWanted | None:
        """Return a request for the tasks of this round that no member had, if there are any."""
        tasks = tuple([task for task in asked.tasks if task not in self._answered])
        shared = tuple([task for task in asked.shared if task not in self._answered])
        return replace(asked, tasks=tasks, shared=shared) if tasks or shared else None

    def next_round(self, asked: RedriveWanted) -> RedriveWanted | None:
        """Return the next request of a redrive that spans partitions, or None if it is over.

        It asks for the shared children that have to go on first, and for the callers whose children
        are now dealt with. All partitions must have answered this round.
        """
        self._answered.clear()
        self._resumed |= self.redriven
        answered = {*self._resumed, *self._objections}
        self._gone |= dict.fromkeys(child for child in asked.shared if child not in answered)
        settled = {*self._resumed, *self._gone}
        needed = dict.fromkeys(child for each in self._waiting.values() for child in each)
        ready = [task for task, children in self._waiting.items() if settled.issuperset(children)]
        unasked = [
            child
            for child in needed
            if not (child in settled or child in self._shared or child in self._waiting)
        ]
        self._rounds += 1
        is_too_much = max(len(needed), len(ready) + len(unasked)) > REDRIVEN_LIMIT
        if not (ready or unasked) or is_too_much or self._rounds > ROUNDS_LIMIT:
            return None
        for task in ready:
            del self._waiting[task]
            self._objections.pop(task, None)
        tasks = [task for task in ready if task not in self._shared]
        shared = [*unasked, *[task for task in ready if task in self._shared]]
        self._shared |= dict.fromkeys(unasked)
        return replace(
            asked,
            tasks=tuple(tasks),
            shared=tuple(shared),
            resumed=tuple([child for child in needed if child in self._resumed]),
            gone=tuple([child for child in needed if child in self._gone]),
        )

    def refused(self) -> list[tuple[str, str]]:
        """Return the tasks that were not redriven, each with the reason."""
        tasks = [task for task in self._reasons if task not in self.redriven]
        return [(task, self._reason(task)) for task in tasks]

    def _reason(self, task: str) -> str:
        for child in self._waiting.get(task, ()):
            if objection := self._objections.get(child):
                return f"its shared child (task {child}) cannot be resumed: {objection}"
        return self._reasons[task]
