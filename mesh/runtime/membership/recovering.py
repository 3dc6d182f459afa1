"""The peer's side of `mesh recover`: it surveys all members, and has lost partitions recovered.

A peer refuses to recover a partition whose leader it has heard lately. So the survey and the
requests are repeated until every partition has a majority again, or the time is up.

`mesh recover` takes these steps:

1. The command asks every running member that may hold replicas what it has (`SurveyWanted`), and
   stops if one does not answer. A peer refuses to recover a partition whose leader it may have
   heard in the last 7 s.
2. The peers read their leaderless replicas through, and report each as sound or damaged.
3. The command chooses the sound and complete replica with the highest generation, last term and
   last index, in that order.
4. Replicas of older generations retire when they hear of the new one, and are deleted once it has a
   second copy.
"""

import contextlib
from collections.abc import Callable
from typing import Any

import msgspec
import trio

from mesh.core.peer import PeerCore
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.membership.surveys import Surveys
from mesh.storage.folder import MeshFolder
from mesh.storage.store.missed_recovery import Recovery, note_recovery
from protocols.errors import Refused
from protocols.partitions.commands import Recover
from protocols.partitions.events import ReplicasSurveyed
from protocols.partitions.membership.lost_majority import (
    Condition,
    LostPartition,
    best_of,
    by_partition,
    lost_partitions,
)
from protocols.partitions.parameters import DEFAULT_PARTITIONS
from protocols.partitions.routes import FIRST_GENERATION, peer_of
from protocols.partitions.storage.layout import read_founding
from protocols.partitions.storage.store import Store

INSPECT_S = 20.0
"""How long the members have to check the replicas that would be recovered from."""
INSPECT_PAUSE_S = 0.02
RECOVER_S = 30.0
RETRY_S = 0.25


class _Wanted(msgspec.Struct):
    dry_run: bool = False
    allow_empty: bool = False


class Recovering:
    """Recovers the partitions that have lost their majority, for one `mesh recover` at a time."""

    def __init__(
        self,
        driver: CommandSink,
        core: PeerCore,
        surveys: Surveys,
        name_of: Callable[[bytes], str],
        folder: MeshFolder,
        store: Store,
    ) -> None:
        self._driver = driver
        self._core = core
        self._surveys = surveys
        self._name_of = name_of
        self._folder = folder
        self._store = store
        self._one_at_a_time = trio.Lock()
        self._answers: dict[bytes, ReplicasSurveyed] = {}
        """The answers to the last survey."""

    async def recover(self, arguments: Any) -> list[dict[str, Any]]:
        """Try to recover the partitions that have no majority, and describe each with its outcome.

        One without a usable replica stays lost unless `allow_empty` is given, and so does one that
        is not back within `RECOVER_S`. A dry run only describes them.

        Raises:
            Refused: A member that is up did not answer, and may hold a better replica. Or
                a replica is still being checked. Or this peer may not hold replicas.
        """
        wanted = checked(arguments, _Wanted)
        async with self._one_at_a_time:
            lost = await self._survey()
            seen = {each.partition: each for each in lost}
            ends = trio.current_time() + RECOVER_S
            noted = None
            unwritable: dict[str, str] = {}
            while not wanted.dry_run:
                # This is done after each survey, because the next one may fail.
                if (recovery := self._recovery()) and recovery != noted:
                    present, noted = set(self._answers), recovery
                    unwritable = await trio.to_thread.run_sync(
                        note_recovery, self._folder, recovery, present
                    )
                due = [each for each in lost if each.best is not None or wanted.allow_empty]
                if not due or trio.current_time() >= ends:
                    break
                for each in due:
                    self._ask(each)
                await trio.sleep(RETRY_S)
                lost = await self._survey()
                seen |= {each.partition: each for each in lost}
            still_lost = {each.partition for each in lost}
            rows = [
                self._described(each, self._outcome(each, partition in still_lost))
                for partition, each in sorted(seen.items())
            ]
            if noted and unwritable and not rows:
                # Only rows can carry the failures, so list the partitions of earlier recoveries.
                earlier = [LostPartition(number, None) for number in sorted(noted.generations)]
                rows = [self._described(each, "returned") for each in earlier]
            return [row | {"unwritable": unwritable} for row in rows]

    async def _survey(self) -> list[LostPartition]:
        """Survey until the best replicas are known to be readable. Each round checks a part."""
        ends = trio.current_time() + INSPECT_S
        while True:
            lost = await self._survey_once()
            best = [each.best for each in lost if each.best is not None]
            unchecked = {peer_of(e.replica) for e in best if e.condition is Condition.UNCHECKED}
            if not unchecked:
                return lost
            if trio.current_time() >= ends:
                raise Refused(
                    "Unavailable",
                    f"the replicas at {', '.join(sorted(map(self._name_of, unchecked)))} are still "
                    "being checked for damage; run the command again to continue",
                )
            await trio.sleep(INSPECT_PAUSE_S)

    async def _survey_once(self) -> list[LostPartition]:
        survey = await self._surveys.ask()
        self._answers = survey.answers
        if silent := survey.silent:
            raise Refused(
                "Unavailable",
                f"{', '.join(sorted(map(self._name_of, silent)))} did not answer, and may hold the "
                "best replicas; try again when every peer either answers or is known to be dead",
            )
        answers = self._answers.values()
        count = max(answer.partitions for answer in answers) or DEFAULT_PARTITIONS
        return lost_partitions(count, [each for answer in answers for each in answer.replicas])

    def _recovery(self) -> Recovery | None:
        """Return the generations in the last survey, if any partition has ever been recovered."""
        held = by_partition(each for answer in self._answers.values() for each in answer.replicas)
        best = map(best_of, held.values())
        later = {e.partition: e.generation for e in best if e.generation > FIRST_GENERATION}
        founding = read_founding(self._store)
        return Recovery(founding, later) if founding and later else None

    def _ask(self, lost: LostPartition) -> None:
        if lost.best is not None:
            peer = peer_of(lost.best.replica)
        else:
            # It takes a peer that knows the founding, if any does.
            peer = max(self._answers.values(), key=lambda each: (each.partitions, each.peer)).peer
        with contextlib.suppress(Refused):  # The next survey shows it.
            self._driver.submit(Recover(lost.partition, peer, is_empty=lost.best is None))

    def _outcome(self, lost: LostPartition, is_still_lost: bool) -> str:
        if is_still_lost:
            return "lost"
        held = [each for answer in self._answers.values() for each in answer.replicas]
        latest = max(each.generation for each in held if each.partition == lost.partition)
        return "returned" if lost.best and latest == lost.best.generation else "recovered"

    def _described(self, lost: LostPartition, state: str) -> dict[str, Any]:
        best = lost.best
        up, revoked = self._core.partitions.members_up, self._core.trust.outcasts
        absent = [e for e in lost.missing if not (e in self._answers or e in up or e in revoked)]
        return {
            "partition": lost.partition,
            "state": state,
            "source": best and self._name_of(peer_of(best.replica)),
            "last_index": best and best.last_index,
            "missing": sorted(map(self._name_of, lost.missing)),
            "absent": sorted(map(self._name_of, absent)),
            "damaged": sorted(map(self._name_of, lost.damaged)),
            "separate": sorted(map(self._name_of, self._core.partitions.separate_members)),
        }
