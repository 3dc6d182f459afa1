"""How a handler posts entries as a chain, and waits for it.

A workflow's wait is two steps. The run's leader ends the first one, so the workflow is suspended
meanwhile. The second records the report.
"""

import math
from collections.abc import Awaitable, Callable
from functools import partial
from hashlib import blake2b
from typing import Any

import msgspec
from msgspec.structs import replace

from mesh.agent.context.publishing import Publishing
from mesh.agent.failures.transient_errors import Retry
from mesh.agent.outcome import Gap
from mesh.agent.records.step_records import DONE, REST, refusal_of
from mesh.agent.workflow.step_positions import STEP
from mesh.definitions.replay_rules import Rule
from mesh.local.ipc.codec import encode_value
from mesh.local.ipc.value_encoding import canonical, decode_value
from mesh.local.requests.board_requests import BoardAsked
from mesh.local.requests.chains import CANCEL, POST, WAIT, ChainReport, check_options
from mesh.local.requests.topics import PASSING

VERBS = (POST, WAIT, CANCEL)


class _EarlierReport(ChainReport, frozen=True, kw_only=True):
    """A report as a run from before `Rule.GAPS` sees it."""

    @property
    def is_complete(self) -> bool:
        """Whether the chain is complete, if its incomplete work is disregarded."""
        return self.state == "done" and not (self.superseded or self.missed or self.is_cut)


class Chains(Publishing):
    """The part of `Context` behind ``ctx.board.post`` and the methods of its chains."""

    async def _asked(self, asked: BoardAsked, retry: Retry | None = None) -> Any:
        if asked.verb not in VERBS:
            return await super()._asked(asked, retry)
        plain = replace(asked, read=dict)
        if asked.verb == POST:
            check_options(self._options, asked, is_client=False)
            answer = await self._post(plain)
        else:  # A name or key in the options belongs to the post.
            answer = await Chains._follow(self._without_label(), plain)
        runner = self._step_runner
        if runner and (warning := answer.get("warning")):
            runner.history.warn(warning)
        if runner and not runner.follows(Rule.TASK_VECTORS) and (seen := answer.get("seen")):
            self._awaited_writes[seen] = None
        if asked.verb == POST:
            return asked.read(answer)
        if runner and not runner.follows(Rule.GAPS):
            return msgspec.convert(answer, _EarlierReport)
        report: ChainReport = asked.read(answer)
        for work in report.incomplete if asked.verb == WAIT else ():
            missing = work.why or f"see `mesh why {work.task}`"
            self._gaps.note(Gap(task=work.task, skill=work.name, missing=missing))
        return report

    def _ask_on_loop(self, asked: BoardAsked) -> Any:
        if asked.verb in VERBS and self._step_runner is None:
            return self._port.run_on_loop(self._job.job, partial(self._asked, asked))
        return super()._ask_on_loop(asked)

    @property
    def _records_steps(self) -> bool:
        return self._step_runner is not None and not STEP.get()

    @property
    def _can_keep_steps(self) -> bool:
        return self._step_runner is None or self._records_steps

    async def _post(self, asked: BoardAsked) -> dict[str, Any]:
        """Open a chain under a key that is the same in every attempt."""
        if "key" in asked.arguments:
            self._note_own_key()
        # Once a key is forgotten, a new task can have the same id, and its chains are new too.
        name = f"@{self._job.keyed_ms}"
        if not self._records_steps:
            name += "/" + blake2b(canonical(asked.arguments), digest_size=12).hexdigest()
        if self._step_runner is None:
            self._published[name] = self._published.get(name, 0) + 1
            name += f"/{self._published[name]}"

        async def send() -> dict[str, Any]:
            named = asked.arguments | {"nonce": self.idempotency_key + name}
            return dict(await self._ask_peer(replace(asked, arguments=named)))

        about = ", ".join(edit["key"] for edit in asked.arguments["edits"][:3])
        answer = await self._once(asked, send, about)
        self._note_answer(asked, answer)  # The attempt that ran the step may have crashed.
        # Others may share a chain that has a key, so it does not stop with this task.
        if self._can_keep_steps and not asked.arguments.get("key"):
            await Chains._rest(self._without_label(), answer["chain"], True)
        return answer

    async def _follow(self, asked: BoardAsked) -> dict[str, Any]:
        """Wait for a chain or cancel it."""
        chain, wait_ms = asked.arguments["chain"], asked.arguments["wait_ms"]
        if asked.verb == WAIT and wait_ms != 0 and self._can_keep_steps:
            seconds = math.inf if wait_ms is None else wait_ms / 1000
            is_at_rest = await self._rest(chain, wait_ms or 0, seconds)
            # A failover may hide for a moment that the chain is at rest.
            wait_ms = wait_ms if is_at_rest else 0
            asked = replace(asked, arguments={"chain": chain, "wait_ms": wait_ms})

        async def send() -> Any:
            if wait_ms == 0:
                return await self._ask_peer(asked)
            async with self._port.parking(self._job.job).waiting():
                return await self._ask_peer(asked)

        return await self._once(asked, send, chain)

    async def _rest(self, chain: str, body: int, seconds: float = math.inf) -> Any:
        """Record a wait of `body` milliseconds or, with True, that a chain is this task's own."""
        step = await self._kept(REST, chain, encode_value(body), seconds=seconds)
        if step.state != DONE:
            error, runner = refusal_of(step), self._step_runner
            raise error if runner is None else runner.blame(error, step.place)
        return decode_value(step.value)

    async def _once(
        self, asked: BoardAsked, send: Callable[[], Awaitable[Any]], about: str
    ) -> dict[str, Any]:
        """Make a repeatable request until it is answered. In a workflow, that is a step."""
        if self._records_steps:
            retry = Retry(PASSING)
            told = await self._recorded(
                asked.verb, asked.arguments, send, retry, about, is_inconclusive=_is_unfinished
            )
            return dict(told)
        return await self._until_answered(send, PASSING)


def _is_unfinished(answer: dict[str, Any]) -> bool:
    """Return whether a handler that fails after this report gets a new one in its next attempt."""
    return answer.get("state") in ("running", "failed")
