"""The client's methods that answer questions and send messages, for coroutines."""

import hashlib
import os
from typing import Any

from mesh.client.calls.async_requests import AsyncRequests
from mesh.local.errors import (
    UNREACHABLE,
    Refused,
    may_have_arrived,
    with_unknown_outcome,
)
from mesh.local.ipc.codec import encode_arguments
from mesh.local.requests.partition_status import unheard
from mesh.local.requests.task_search import MeshList

DELIVERIES = 3
"""How often a message is sent to a task whose leader does not answer."""
UNCONFIRMED_LIMIT = 256
"""Messages with an unknown outcome whose keys a client remembers. The error for a further one
says that only its key makes a repeat safe."""


class AsyncQuestionCalls(AsyncRequests):
    """The methods of `AsyncClient` that talk to running tasks."""

    async def questions(self, id: str = "") -> MeshList:
        """Lists the open questions that tasks have asked people with ``ctx.ask``, oldest first.

        The list covers the whole mesh, and has at most 1000 questions. Its attribute `unanswered`
        names the peers and partitions whose questions are missing, and `left` counts the rest.

        Args:
            id: Returns only this question, in full, even if it has already been answered.

        Raises:
            Refused: With `id`: ``UnknownQuestion``, or ``Unavailable`` if a partition is silent.
        """
        told = await self.ask("questions", {"id": id})
        return MeshList(told["questions"], unheard(told), told.get("left", 0))

    async def answer(self, id: str, value: Any) -> dict[str, Any]:
        """Answers a question that a task has asked with ``ctx.ask``, given the question's id.

        The first valid answer is accepted. It does not matter which peer stores the question.
        With ``options(key=…)``, repeating the accepted answer succeeds again.

        Returns:
            A dict with the ``id``, the ``answer``, and ``by``, which names who answered as
            ``user@peer``.

        Raises:
            Refused: The kind is ``AnsweredAlready``, ``QuestionEnded``, ``UnknownQuestion``,
                ``InvalidAnswer`` or ``NotAllowed``. It can also be ``Unreachable`` with
                `outcome_unknown` set. Then the answer may have been accepted, and giving it again
                is safe.
        """
        # Sent again by way of another peer it is the same answer.
        key = hashlib.sha256(self._options.key.encode() or os.urandom(8)).hexdigest()[:32]
        given = {"id": id, "value": value, "key": key}
        try:
            return dict(await self.ask("answer", given))
        except Refused as refused:
            if refused.kind == UNREACHABLE:
                raise with_unknown_outcome(refused) from None
            raise

    async def send(self, id: str, name: str, value: Any = None) -> None:
        """Sends a message to a workflow, which reads it with ``ctx.receive(name)``.

        With ``options(key=…)``, the message is delivered once for each key and task, however often
        and through whichever peer it is sent.

        Args:
            id: The workflow's task id.
            name: The message's name, which the workflow passes to ``ctx.receive``.
            value: The message's payload.

        Raises:
            Refused: ``UnknownTask``, ``Ended``, ``MailboxClosed``, ``Busy`` if the mailbox is full,
                or ``KeyConflict`` if the key was used for a message with another name or value. If
                `outcome_unknown` is set, usually with the kind ``Unreachable``, the message may
                still arrive. This client then reuses the key when it next sends an equal message,
                so that it arrives once. Other clients need the key that the error names.
        """
        await self._deliver(id, name, value)

    async def _deliver(self, task: str, name: str, value: Any) -> None:
        """Sends a message to a task, and again with the same key if a failover gets in the way."""
        message = {"task": task, "name": name, "value": value}
        content, unconfirmed = bytes(encode_arguments(message)), self._core.unconfirmed_messages
        earlier = "" if self._options.key else unconfirmed.pop(content, "")
        key = self._options.key or earlier or os.urandom(8).hex()
        last = Refused(UNREACHABLE, "") if earlier else None
        for _ in range(DELIVERIES):
            try:
                await self.ask("send", {**message, "key": key})
            except Refused as refused:
                if not may_have_arrived(refused, was_unconfirmed=last is not None):
                    raise
                last = refused
                if refused.kind != UNREACHABLE:
                    break
            else:
                return
        assert last is not None, "every try was refused"
        is_kept = bool(self._options.key or earlier) or len(unconfirmed) < UNCONFIRMED_LIMIT
        if is_kept and not self._options.key:
            unconfirmed[content] = key
        how = "with this client, or" if is_kept else "only"
        text = (
            f"the outcome is unknown, because no leader has confirmed the message to task {task}; "
            f"sending it again is safe {how} with the key {key!r}"
        )
        if last.kind != UNREACHABLE:
            text += f" ({last.message})"
        raise with_unknown_outcome(last, text)
