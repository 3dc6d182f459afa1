"""The requests about access tokens that a partition's leader answers.

    unknown --RegisterToken--> active <--ResumeTokens-- suspended
                               active --a recovery----> suspended
                  active or suspended --RevokeTokens--> revoked

Each write names its tokens by id, and nothing leads out of ``revoked``. So a request that arrives
late or twice can neither bring a token back nor end a newer one of the same name.

The leader records a token only with a valid proof. A name is revoked by listing its tokens and
revoking their ids. So a delayed request cannot end a later token of that name, but a token that is
created meanwhile may be missed.
"""

from typing import Annotated

import msgspec

from protocols.credentials import CLOCK_TOLERANCE_S
from protocols.errors import Refused
from protocols.identity import SIGNATURE_BYTES, Keyring
from protocols.machine import SECOND_NS, Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.request_table import ANY_MEMBER, Administrator, RequestTable
from protocols.tasks.rows.partition import Partition
from protocols.tasks.rows.tables import end_of
from protocols.tokens.expiry import TokenExpiry
from protocols.tokens.proofs import ProofField, unauthorized, verify_proof
from protocols.tokens.rows import (
    DESCRIPTIONS,
    STATUSES,
    UNKNOWN,
    Status,
    TokenId,
    partition_of_token,
    status_of,
)
from protocols.trust import Trust
from protocols.wire import NAME_LIMIT, NameField, encode

BATCH_TOKENS = 200
"""The most tokens in one request or answer. So many descriptions fit one page of rows."""
REPORTS_REMEMBERED, REPORT_ID_BYTES = 16, 8
TIME_LIMIT_NS = 2**63 - 1

Nanoseconds = Annotated[int, msgspec.Meta(ge=0, le=TIME_LIMIT_NS)]
Person = Annotated[str, msgspec.Meta(max_length=2 * NAME_LIMIT + 1)]
"""``USER@PEER``, which rests on the sender's word."""
TokenIds = Annotated[tuple[TokenId, ...], msgspec.Meta(max_length=BATCH_TOKENS)]


class RegisterToken(msgspec.Struct, frozen=True, array_like=True, tag="tokens.register"):
    """Record a new token, which is answered with `Standings`."""

    proof: ProofField
    by: Person = ""


class RevokeTokens(msgspec.Struct, frozen=True, array_like=True, tag="tokens.revoke"):
    """End tokens for good, which is answered with `Standings`."""

    tokens: TokenIds
    by: Person = ""


class ResumeTokens(msgspec.Struct, frozen=True, array_like=True, tag="tokens.resume"):
    """Accept tokens again that a recovery has suspended, which is answered with `Standings`."""

    tokens: TokenIds


class Usage(msgspec.Struct, frozen=True, array_like=True):
    """A peer's report of the requests that it has accepted from a token with a rate limit.

    Attributes:
        since_ns: The wall-clock time of the first of them.
        age_ns: How long ago that was when this was sent. The leader takes the earlier of the two
            times, because a clock may be ahead, and a request may wait for an election.
        cost_ns: How long the rate takes to allow so many.
    """

    report: Annotated[bytes, msgspec.Meta(max_length=REPORT_ID_BYTES)]
    since_ns: Nanoseconds
    age_ns: Nanoseconds
    cost_ns: Nanoseconds


class CheckTokens(msgspec.Struct, frozen=True, array_like=True, tag="tokens.check"):
    """Ask about tokens and report their usage, which is answered with `Standings`."""

    tokens: Annotated[dict[TokenId, Usage | None], msgspec.Meta(max_length=BATCH_TOKENS)]


class ListTokens(msgspec.Struct, frozen=True, array_like=True, tag="tokens.list"):
    """Ask for a `TokenPage` of the ids that start with `prefix`, and come after `after`."""

    prefix: NameField = ""
    after: NameField = ""


class Standing(msgspec.Struct, frozen=True, array_like=True):
    """A token's state, and the time until its rate limit allows a full burst again."""

    state: NameField
    refill_ns: Nanoseconds = 0


class Standings(msgspec.Struct, frozen=True, array_like=True):
    """The answer to a request about tokens: each token's `Standing` afterwards, by its id."""

    tokens: dict[str, Standing]


class TokenPage(msgspec.Struct, frozen=True, array_like=True):
    """The id, state, description, creator and revoker of tokens. A full page may have a next."""

    tokens: list[tuple[TokenId, NameField, bytes, Person, Person]]


class TokenRequests:
    """Records, checks, revokes and lists the tokens of the partitions that are led here."""

    def __init__(
        self, context: LeaderContext, keyring: Keyring, trust: Trust, token_expiry: TokenExpiry
    ) -> None:
        self._keyring = keyring
        self._trust = trust
        self._leaders = context.leaders
        self._token_expiry = token_expiry

    def add_requests(self, table: RequestTable) -> None:
        """Have these requests answered."""
        administrator = Administrator("administer tokens")
        # The issuer's signature in the request is what allows a registration.
        table.add(RegisterToken, self.register, ANY_MEMBER)
        table.add(CheckTokens, self.check, ANY_MEMBER)
        table.add(RevokeTokens, self.change, administrator)
        table.add(ResumeTokens, self.change, administrator)
        table.add(ListTokens, self.list_tokens, administrator)

    def register(
        self, link: bytes, partition: Partition, request: RegisterToken, now: Now
    ) -> Standings:
        """Record a token that an issuer has signed, unless it is known, and return its state.

        Raises:
            Refused: Unauthorized if its proof is invalid, it has expired, or its issuer or root is
                no longer valid. It is also refused in the wrong partition, or without disk space.
        """
        token = verify_proof(request.proof, self._trust, self._keyring)
        if partition_of_token(token.id, self._leaders.count) != partition.number:
            raise Refused("InvalidInput", "the token belongs to another partition")
        if reason := token.why_ended(self._trust, now.wall_ns - CLOCK_TOLERANCE_S * SECOND_NS):
            raise unauthorized(reason)
        if status_of(partition.rows, token.id) is None:
            self._leaders.require_space((partition.number,))
            _save(partition, token.id, Status(partition.generation, created_by=request.by))
            partition.rows.changes[DESCRIPTIONS + token.id.encode()] = request.proof[
                :-SIGNATURE_BYTES
            ]
            self._token_expiry.add(partition, token.id, token.claims.expiry, now)
        return Standings({token.id: Standing(_state_of(partition, token.id))})

    def change(
        self, link: bytes, partition: Partition, request: RevokeTokens | ResumeTokens, now: Now
    ) -> Standings:
        """Revoke or resume those of the tokens that are known and not revoked."""
        for token in request.tokens:
            status = status_of(partition.rows, token)
            if status is not None and not status.is_revoked:
                if isinstance(request, RevokeTokens):
                    status.is_revoked, status.revoked_by = True, request.by
                status.generation = partition.generation
                _save(partition, token, status)
        return Standings({token: Standing(_state_of(partition, token)) for token in request.tokens})

    def check(self, link: bytes, partition: Partition, request: CheckTokens, now: Now) -> Standings:
        """Charge the reported usage to each token's rate limit, and return their standings."""
        standings = dict.fromkeys(request.tokens, Standing(UNKNOWN))
        for token, usage in request.tokens.items():
            if (status := status_of(partition.rows, token)) is not None:
                if _charge(status, usage, now.wall_ns):
                    _save(partition, token, status)
                refill_ns = max(0, status.refilled_ns - now.wall_ns)
                standings[token] = Standing(status.state_in(partition.generation), refill_ns)
        return Standings(standings)

    def list_tokens(
        self, link: bytes, partition: Partition, request: ListTokens, now: Now
    ) -> TokenPage:
        """Return a page of tokens, in the order of their ids."""
        prefix = DESCRIPTIONS + request.prefix.encode()
        start = max(prefix, DESCRIPTIONS + request.after.encode() + b"\0")
        rows = partition.rows.scan(start, end_of(prefix), BATCH_TOKENS)
        page = TokenPage([])
        for key, description in rows:
            token = key.removeprefix(DESCRIPTIONS).decode()
            status = status_of(partition.rows, token)
            assert status is not None, "a token's rows are written and deleted together"
            state = status.state_in(partition.generation)
            page.tokens.append((token, state, description, status.created_by, status.revoked_by))
        return page


def _charge(status: Status, usage: Usage | None, wall_ns: int) -> bool:
    """Count usage by the generic cell rate algorithm, and return whether the status has changed."""
    # A clock that is set back, or a new leader's that is behind, must not lock the token out.
    set_back_ns = max(0, status.charged_ns - wall_ns)
    status.refilled_ns -= set_back_ns
    status.charged_ns = wall_ns
    if usage is None or usage.report in status.reports:
        return set_back_ns > 0
    start_ns = max(status.refilled_ns, min(usage.since_ns, wall_ns - usage.age_ns))
    status.refilled_ns = min(start_ns + usage.cost_ns, TIME_LIMIT_NS)
    status.reports = (*status.reports, usage.report)[-REPORTS_REMEMBERED:]
    return True


def _state_of(partition: Partition, token: str) -> str:
    status = status_of(partition.rows, token)
    return UNKNOWN if status is None else status.state_in(partition.generation)


def _save(partition: Partition, token: str, status: Status) -> None:
    partition.rows.changes[STATUSES + token.encode()] = encode(status)
