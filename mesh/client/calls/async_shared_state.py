"""The client's way to the blackboard, its chains, blobs and tokens, for coroutines."""

from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from mesh import local
from mesh.client.calls.async_requests import AsyncRequests
from mesh.local.errors import Refused, with_unknown_outcome
from mesh.local.ipc.codec import encode_arguments
from mesh.local.messages import Ask
from mesh.local.options import milliseconds
from mesh.local.verbs import BOARD_WRITES, CHAIN_REPORTS, may_repeat

if TYPE_CHECKING:
    from mesh.local.requests.board_requests import BoardAsked


BUSY_S = 30.0
"""How long the blackboard may be busy, before that is told."""
CHAIN_WAIT_MS = 10_000
"""How long a peer is asked to wait for a chain, before it is asked again."""
ERASE_S = 900.0
"""How long a blocking client waits for an erasure. A large run takes hundreds of commits."""
ERASE_BUSY_S = 90.0
"""How long an erasure waits for a run that is still kept because of its key."""


class AsyncSharedStateCalls(AsyncRequests):
    """The members of `AsyncClient` that carry the requests of `mesh.local.api`."""

    @property
    def board(self) -> "local.AsyncBoard":
        """The blackboard, a key-value store that all peers share."""
        return local.AsyncBoard(self._ask_board)

    @property
    def blobs(self) -> "local.AsyncBlobs":
        """The content-addressed store for values of up to 64 MiB, which any peer can read."""
        return local.AsyncBlobs(self._ask_board)

    @property
    def tokens(self) -> "local.AsyncTokens":
        """The access tokens, with which others may use a part of the mesh."""
        return local.AsyncTokens(self._ask_board)

    def chain(self, id: str) -> "local.AsyncChain":
        """Returns the handle of a chain by its id, without checking that the chain exists."""
        return self.board.chain(id)

    async def _ask_board(self, asked: "BoardAsked") -> Any:
        if asked.verb in CHAIN_REPORTS:
            return await self._await_chain(asked)
        if asked.verb == "erase":
            return await self._erase(asked.arguments)
        if asked.verb not in BOARD_WRITES:
            return asked.read(await self._send_asked(asked))
        if is_post := asked.verb == "chain.post":
            from mesh.local.requests.chains import check_options  # Most clients never load it.

            check_options(self._options, asked, is_client=True)
        is_own_chain = is_post and not self._options.principal
        if not is_own_chain and (payer := self._options.payer("a write")):
            asked = replace(asked, arguments={**asked.arguments, **payer})
        send = self._send_post if is_post else self._send_asked
        for _ in range(2 if asked.may_repeat and not is_post else 1):
            answer = await send(asked, turn=self._core.next_turn())
            if not self._core.disowns_turn(answer.pop("overtaken_by", 0)):
                return asked.read(answer)
        raise Refused(
            "OutcomeUnknown",
            "a part of this write was skipped, because somebody else has written under this "
            "client's name: read the values before you repeat it",
        )

    async def _send_post(self, asked: "BoardAsked", turn: tuple[bytes, int, bool]) -> Any:
        try:
            return await self._send_asked(asked, turn=turn, nonce=f"{self._core.run}/{turn[1]}")
        except Refused as refused:
            if refused.retry_after is None:
                raise
            raise with_unknown_outcome(refused) from None  # An earlier try may have written.

    async def _await_chain(self, asked: "BoardAsked") -> Any:
        """Waits in short requests, because one that is resent after a failover begins afresh."""
        left = asked.arguments["wait_ms"]
        ends = self._core.clock() + (left or 0) / 1000
        while True:
            wait_ms = CHAIN_WAIT_MS if left is None else min(left, CHAIN_WAIT_MS)
            report = asked.read(await self._send_asked(asked, wait_ms=wait_ms))
            if left is not None:
                left = 0 if left == wait_ms else max(0, milliseconds(ends - self._core.clock()))
            if report.is_at_rest or left == 0:
                return report

    async def _send_asked(self, asked: "BoardAsked", **more: Any) -> Any:
        if asked.may_drop is not None:
            more["may_drop"] = asked.may_drop
        arguments = encode_arguments({**asked.arguments, **more})
        ask = Ask(request=0, verb=asked.verb, arguments=arguments)
        return await self._request_patiently(ask, BUSY_S, is_repeatable=asked.may_repeat)

    async def _erase(self, wanted: dict[str, Any]) -> dict[str, Any]:
        ask = Ask(request=0, verb="erase", arguments=encode_arguments(wanted))
        patience = self._patience and max(self._patience, ERASE_S)
        return dict(
            await self._request_patiently(
                ask, ERASE_BUSY_S, "Busy", patience, is_repeatable=may_repeat("erase", wanted)
            )
        )
