"""How much of its rate a token has used, as far as one peer knows.

This is the generic cell rate algorithm: each request postpones the time at which the allowance is
whole again, and is refused if that would be more than one window away. The peer decides alone,
reports what it has accepted to the token's partition, and learns the total of all peers in return.
"""

from collections.abc import Callable

from mesh.local.amounts import rate_of
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tokens.requests import REPORT_ID_BYTES, Usage

RATE_LIMITED = "RateLimited"


class Allowance:
    """Enforces one token's rate limit at this peer."""

    def __init__(self, rate: str | None) -> None:
        """`rate` is the token's rate limit as text, or None if it has none."""
        self._text = rate
        self._rate = None if rate is None else rate_of(rate)
        self._refilled_ns = 0
        self._unreported_ns = 0
        self._since = Now(0, 0)
        self._report: Usage | None = None

    @property
    def is_reported(self) -> bool:
        """Whether the token's partition has acknowledged all usage of the token at this peer."""
        return self._report is None and not self._unreported_ns

    def charge(self, count: int, now: Now) -> None:
        """Charge `count` requests to the token's rate limit, or refuse all of them.

        Raises:
            Refused: RateLimited. It has no retry time if the rate never allows so many at once.
        """
        if self._rate is None or not count:
            return
        if count > self._rate.most:
            text = f"{count} requests at once are over the token's rate of {self._text}; send fewer"
            raise Refused(RATE_LIMITED, text)
        window_ns = self._rate.window_ms * MILLISECOND_NS
        cost_ns = count * window_ns // self._rate.most
        refilled_ns = max(self._refilled_ns, now.monotonic_ns) + cost_ns
        if (wait_ns := refilled_ns - now.monotonic_ns - window_ns) > 0:
            wait_ns += MILLISECOND_NS  # Retry times are rounded down on their way to the client.
            text = f"the token is over its rate of {self._text}; "
            raise Refused(RATE_LIMITED, f"{text}try again in {wait_ns / SECOND_NS:.3f} s", wait_ns)
        if not self._unreported_ns:
            self._since = now
        self._refilled_ns = refilled_ns
        self._unreported_ns += cost_ns

    def report(self, entropy: Callable[[int], bytes], now_ns: int) -> Usage | None:
        """Return the usage to report to the token's partition, or None if there is none.

        The same report is returned until the leader has answered it.
        """
        if self._report is None and self._unreported_ns:
            key, age_ns = entropy(REPORT_ID_BYTES), now_ns - self._since.monotonic_ns
            self._report = Usage(key, self._since.wall_ns, age_ns, self._unreported_ns)
            self._unreported_ns = 0
        return self._report

    def learn(self, reported: Usage | None, refilled_ns: int) -> None:
        """Update a token's rate limit with its usage at all peers, from its leader's answer.

        The `reported` usage is then acknowledged. `refilled_ns` is the monotonic time at which the
        token's allowance is full again.
        """
        if reported is self._report:
            self._report = None
        self._refilled_ns = max(self._refilled_ns, refilled_ns)
