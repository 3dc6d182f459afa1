"""The client's methods that pause work and change its priority, for coroutines."""

from typing import Any

from mesh.client.calls.async_requests import AsyncRequests
from mesh.local.errors import Refused

TRIES = 64
"""How often a change is tried while other changes overtake it."""


class AsyncPauseCalls(AsyncRequests):
    """The methods of `AsyncClient` for operators. A token needs the right to all runs for them."""

    async def pause(
        self,
        task: str | None = None,
        *,
        skill: str | None = None,
        actor: str | None = None,
        key: str | int | None = None,
        topic: str | None = None,
        subscription: str | None = None,
        reaction: str | None = None,
        reason: str = "",
        force: bool = False,
    ) -> dict[str, Any]:
        """Pauses a run, a skill, an actor, a subscription or a reaction mesh-wide, until `resume`.

        Tasks are still accepted, but do not start. Running functions finish, and running workflows
        are suspended after at most one more step. Deadlines keep running.

        This is ``mesh queue pause``. It stops no process, unlike ``mesh pause`` and
        `LocalMesh.pause`, which freeze a peer to simulate a fault.

        Args:
            task: The id of a run, which is paused with its descendants.
            skill: The name of a skill or workflow, in all its versions.
            actor: A type of actor. Its queries are still answered.
            key: With `actor`, only the actor with this key.
            topic: The topic of `subscription`.
            subscription: The name of a subscription.
            reaction: The name of a reaction. Changes are merged while it is paused.
            reason: A note for everybody who asks why one of these tasks waits.
            force: Accept a name that the mesh does not know yet.

        Returns:
            The pause as `paused` lists it, and whether this call has ``changed`` anything.
            ``missing`` and ``missing_peers`` list the partitions and peers that did not confirm
            it. They follow as soon as they are reachable.

        Raises:
            Refused: The name is unknown, or the run has ``Ended``. After ``Unavailable`` or
                ``OutcomeUnknown``, trying again is safe.
        """
        answer = await self._change_queue(
            "pause", task=task, skill=skill, actor=actor, key=key, topic=topic,
            subscription=subscription, reaction=reaction, reason=reason, force=force,
        )  # fmt: skip
        return dict(answer)

    async def resume(
        self,
        task: str | None = None,
        *,
        skill: str | None = None,
        actor: str | None = None,
        key: str | int | None = None,
        topic: str | None = None,
        subscription: str | None = None,
        reaction: str | None = None,
    ) -> dict[str, Any]:
        """Ends the pause that `pause` made with the same arguments, and returns as that does."""
        answer = await self._change_queue(
            "resume", task=task, skill=skill, actor=actor, key=key, topic=topic,
            subscription=subscription, reaction=reaction,
        )  # fmt: skip
        return dict(answer)

    async def paused(self) -> list[dict[str, Any]]:
        """Lists the pauses, each with its ``kind``, names, ``by``, ``reason`` and ``since``."""
        return list(await self._ask_queue("paused"))

    async def set_priority(self, task: str, priority: int) -> dict[str, Any]:
        """Changes the priority of an open run, and of its descendants that had the same priority.

        Returns:
            A dict with the ``task``, its ``priority`` and its ``previous`` one.

        Raises:
            Refused: ``UnknownTask`` or ``Ended``. After ``Unavailable`` or ``OutcomeUnknown``,
                trying again is safe.
        """
        return dict(await self._change_queue("priority", task=task, priority=priority))

    async def set_current_version(self, skill: str, version: str | None) -> dict[str, Any]:
        """Sets the version that runs a skill's calls if they name none, in the whole mesh.

        Waiting calls that have recorded no step move to it. While nobody hosts it, no other
        version takes its place.

        Args:
            skill: The name of a skill or workflow.
            version: A hosted version, or None to use the highest hosted one again.

        Returns:
            ``skill``, ``version``, the ``previous`` setting, and ``missing`` and ``missing_peers``
            as for `pause`.

        Raises:
            Refused: Nobody hosts that version (``UnknownSkill``).
        """
        return dict(await self._change_queue("version", skill=skill, version=version))

    async def current_versions(self) -> list[dict[str, Any]]:
        """Lists the versions that are set, with ``skill``, ``version``, ``by`` and ``since``."""
        return list(await self._ask_queue("versions"))

    async def _change_queue(self, verb: str, **arguments: Any) -> Any:
        """Read a revision first, which makes the change safe to send again after a failover."""
        for _ in range(TRIES):
            seen = await self._ask_queue(verb, **arguments, dry_run=True)
            revision = seen.pop("revision")
            try:
                return await self._ask_queue(verb, **arguments, revision=revision) | seen
            except Refused as error:
                if error.kind != "Conflict":
                    raise
        raise Refused("Busy", "too many others are changing the queue: try again")

    async def _ask_queue(self, verb: str, **arguments: Any) -> Any:
        given = {name: value for name, value in arguments.items() if value is not None}
        return await self._send(f"queue.{verb}", given)
