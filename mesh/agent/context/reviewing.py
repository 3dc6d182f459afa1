"""The `Context` methods with which an agent scores the work of others."""

from typing import Any, Protocol

from mesh.agent.combining import Answer
from mesh.agent.context.chains import Chains
from mesh.agent.failures.transient_errors import Retry
from mesh.local.requests.board_requests import BoardAsked
from mesh.local.requests.feedback import PASSING, author_of, checked_feedback


class TaskHandle(Protocol):
    """What names a task, such as the handle of a child."""

    @property
    def id(self) -> str:
        """The task's id."""


class Reviewing(Chains):
    """The methods of `Context` that give feedback."""

    async def feedback(
        self,
        task: str | TaskHandle | Answer | None = None,
        *,
        score: float,
        entry: str | None = None,
    ) -> dict[str, Any]:
        """Scores another agent's work, with the arguments and the result of `Client.feedback`.

        In place of a task, it also takes an `Answer` that `consult` or `consult_all` has returned.

        The source is this handler's agent and its principal, so a retry does not count again. In a
        workflow this is a step. During an outage it keeps waiting. A run that a token has started
        can score only the tasks of that token's principal.

        Raises:
            Refused: ``OwnWork`` if the task was run by this agent, ``EntryChanged`` if a reaction's
                own entry is no longer the one that it has seen, or as for `Client.feedback`.
        """
        if isinstance(task, Answer) and not (task := task.task):
            raise ValueError(
                "no task has given this answer, so there is nothing to score: pass one as "
                "ctx.consult or ctx.consult_all has returned it, and skip agents that have declined"
            )
        arguments = checked_feedback(task, entry, score)
        author = None if entry is None else author_of(entry)

        async def send() -> Any:
            written = {} if author is None else await self._ask_peer(author)
            reviewer = {"reviewer": (self._job.task, self._job.attempt)}
            return await self._ask_peer(
                BoardAsked("feedback", arguments | written | reviewer, dict)
            )

        if self._step_runner is not None:
            about = arguments.get("task") or entry or ""
            told = await self._recorded("feedback", [arguments, entry], send, Retry(PASSING), about)
            return dict(told)
        return await self._until_answered(send, PASSING)

    def feedback_sync(
        self,
        task: str | TaskHandle | Answer | None = None,
        *,
        score: float,
        entry: str | None = None,
    ) -> dict[str, Any]:
        """Scores another agent's work. This is `feedback` for synchronous handlers."""
        job = self._job.job
        return self._port.run_on_loop(job, lambda: self.feedback(task, score=score, entry=entry))
