"""Charges a framework's model requests to the budget of the running task.

A request's maximum cost is reserved before it is sent, and the usage that the provider reports is
charged afterwards. If the provider reports none, the whole reservation is charged. An answer that
was cut off is charged, and then raises an error.
"""

import math
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager, suppress
from json import JSONDecodeError
from typing import Any

from genai_prices import Usage, calc_price

from mesh.agent import Context, Refused
from mesh.agent.context.observing import Messages, Observation
from mesh.agent.failures.outages import blame_provider, mark, outage_at
from mesh.agent.outcome import ASKED_PAUSE
from mesh.agent.workflow.model_requests import check_recorded
from mesh.agent.workflow.step_positions import LANE, STEP
from mesh.integrations.durable.answer_ends import BROKEN
from mesh.integrations.durable.billing import Billing, terms_in
from mesh.integrations.durable.clients import Sending, limit_ignored, retry_after, sending
from mesh.integrations.durable.failures import IS_TRANSIENT, causes_of, is_transient, status_of
from mesh.local.values.step_summaries import MODEL
from mesh.models.answers import ABORTED, AT_LIMIT, FILTERED, OUT_OF_CONTEXT
from mesh.models.bounds import answer_bound
from mesh.models.errors import ModelFailed, ModelRefused
from mesh.models.failures import REFUSING, UNBILLED

MILLION = 1_000_000
ONE_HOUR = "1h"
"""How a request asks Anthropic to cache its prompt for longer, at a higher price."""
_prices: dict[str, tuple[float, float]] = {}


def set_price(model: str, *, input: float, output: float) -> None:
    """Sets the price of a model for budgets, overriding its list price.

    Args:
        model: The model's name.
        input: The price in US dollars per million input tokens.
        output: The price in US dollars per million output tokens.

    Raises:
        ValueError: A price is negative or not finite.
    """
    if not all(0 <= price < math.inf for price in (input, output)):
        raise ValueError(
            f"the prices of {model} must be finite and not negative, but are {input} and {output}"
        )
    _prices[model] = (input, output)


def is_limited(ctx: Context) -> bool:
    """Returns whether the task has a budget in tokens or dollars, which model requests use."""
    return "tokens" in ctx.budget or "usd" in ctx.budget


@contextmanager
def _no_replay() -> Iterator[None]:
    """A request that is no step, such as a stream, is sent again in a replay, and costs again."""
    reset = STEP.set(STEP.get() or "request")
    try:
        yield
    finally:
        STEP.reset(reset)


class Meter:
    """Reserves and charges the cost of one model request that a framework sends.

    Args:
        ctx: The context of the task whose budget pays for the request.
        model: The model's name, by which its price is looked up.
        provider: The provider's id in the genai-prices package, or "" if it is not known.
        prompt: A function that returns an upper bound on the prompt's tokens.
        max_tokens: The user's limit on the length of an answer, or None.
        answers: The number of answers that the request asks for.
        is_default_limit: The framework has chosen `max_tokens`, so nobody wants a shortened answer.
        messages: A function that returns the prompt, for the run's view.
        vendor: The provider's name in traces, where `provider` is not known.
        settings: The request's settings, which may ask for a dearer tier or cache.

    Attributes:
        cap: The ``max_tokens`` that must be added to the request, or None if none is needed.
        observation: What shows the request in the run's view and trace. Set its `answer`.

    Raises:
        Refused: A budget in dollars applies, and the model's price is not known.
    """

    def __init__(
        self,
        ctx: Context,
        model: str,
        provider: str,
        prompt: Callable[[], int],
        max_tokens: int | None,
        answers: int = 1,
        *,
        is_default_limit: bool = False,
        messages: Messages = list,
        vendor: str = "",
        settings: Mapping[str, Any] | None = None,
    ) -> None:
        self.observation = Observation(MODEL, model, messages, provider or vendor)
        self._ctx, self._model, self._provider = ctx, model, provider
        self._vendor, self._is_aborted = provider or vendor, False
        self._most_tokens, self._most_usd = 0, 0.0
        self._read = self._written = 0
        self._answers = answers
        self._has_own_limit = max_tokens is not None and max_tokens > 0 and not is_default_limit
        self._sending = Sending()
        self.cap: int | None = None
        if not is_limited(ctx):
            return
        terms = terms_in(settings or {})
        usd_per_token = self._usd(Usage(input_tokens=0, output_tokens=1), terms)
        if usd_per_token is None and "usd" in ctx.budget:
            raise Refused(
                "UnknownPrice",
                f"a budget in usd applies, and the price of {model} is not known: call "
                f"`{__name__}.set_price({model!r}, input=…, output=…)`, or limit tokens instead",
            )
        if max_tokens is None or max_tokens <= 0:
            max_tokens = self.cap = answer_bound(ctx.budget, usd_per_token or 0)
        self._sending.limit = max_tokens
        read, written = prompt(), max_tokens * answers
        self._most_tokens = read + written
        # Some providers charge more for a prompt that they write to their cache.
        cached = {"cache_write_tokens": read}
        if repr(ONE_HOUR) in repr((settings, messages())):
            cached["cache_write_1h_tokens"] = read
        self._most_usd = max(
            self._usd(Usage(input_tokens=read, output_tokens=written, **counts), tariff) or 0
            for counts in ({}, cached)
            for tariff in (({}, terms) if terms else ({},))
        )

    @asynccontextmanager
    async def reserved(self) -> AsyncIterator[None]:
        """Reserves the request's maximum cost for an ``async with`` block.

        Inside the block, send the request and then call `spend` and `check`.

        Raises:
            BudgetExceeded: The budget does not cover the reservation.
            Refused: A strict workflow makes the request, and does not record it.
        """
        check_recorded()
        async with AsyncExitStack() as stack:
            with _no_replay():
                reservation = self._ctx.reserve(tokens=self._most_tokens, usd=self._most_usd)
                await stack.enter_async_context(reservation)
            with self._settling():
                yield

    @contextmanager
    def reserved_sync(self) -> Iterator[None]:
        """Reserves the request's maximum cost like `reserved`, for a ``with`` block in a thread."""
        check_recorded()
        with ExitStack() as stack:
            if is_limited(self._ctx):
                stack.enter_context(self._ctx.reserve(tokens=self._most_tokens, usd=self._most_usd))
            with self._settling():
                yield

    def spend(
        self, read: int, written: int, cache_read: int = 0, cache_write: int = 0, **others: int
    ) -> None:
        """Charges the input (`read`) and output (`written`) tokens that the provider reported.

        Tokens that were read from or written to the provider's cache are included in `read`.
        `others` are further units of genai-prices, such as ``cache_write_1h_tokens``.
        """
        self._read, self._written = read, written
        if not read + written:
            self._pay(tokens=self._most_tokens, usd=self._most_usd)
            return
        billing = Billing() if self._sending.end is None else self._sending.end.billing
        others = billing.counts | {unit: count for unit, count in others.items() if count}
        cache_read = min(max(cache_read, others.pop("cache_read_tokens", 0)), read)
        cache_write = min(max(cache_write, others.pop("cache_write_tokens", 0)), read - cache_read)
        totals = {
            "input_tokens": read,
            "output_tokens": written,
            "cache_read_tokens": cache_read,
            "cache_write_tokens": cache_write,
        }
        try:
            usd = self._usd(Usage(**totals, **others), billing.terms)
        except ValueError:  # The details do not add up, which is no reason to lose the answer.
            usd = self._usd(Usage(**totals), billing.terms)
        self.observation.used(read, written, usd, cache_read, cache_write)
        self._pay(tokens=read + written, usd=usd or 0)

    def check(
        self, finish_reason: str | None, *, is_empty: bool, needs_reason: bool = False
    ) -> None:
        """Raises if the model's answer was cut off, except by the caller's own length limit.

        Args:
            finish_reason: why the answer ended, if the framework tells.
            is_empty: the answer has no text.
            needs_reason: the provider ends each whole answer with a finish reason.

        Raises:
            ModelFailed: the provider aborted the answer. Another try may succeed.
            ModelRefused: the answer was cut off, or cost more than was reserved for it.
        """
        limit, model = self._sending.limit, self._model
        is_over = self._read + self._written > self._most_tokens
        if limit and is_over and self._written > limit * self._answers:
            self._sending.lengths.is_ignored = True
            raise limit_ignored(model)
        end = self._sending.end
        self.observation.finished((end and end.reason) or finish_reason)
        if end and (failure := end.failure):
            raise (ModelRefused if failure.is_final else ModelFailed)(f"model {model}: {failure}")
        if needs_reason and not (end or finish_reason):
            raise ModelFailed(f"model {model}: {BROKEN}")
        # Both count, because a framework may have sent several prompts at once.
        for reason in [*filter(None, [end and end.reason, finish_reason])] or [""]:
            self._check_reason(str(reason).lower(), is_empty=is_empty)

    def _check_reason(self, reason: str, *, is_empty: bool) -> None:
        model = self._model
        self._is_aborted = reason in ABORTED
        if self._is_aborted:
            raise ModelFailed(f"model {model}: the provider aborted its answer ({reason})")
        if reason in FILTERED and not is_empty:
            raise ModelRefused(f"model {model}: a content filter cut its answer off ({reason})")
        if self.cap and (reason in AT_LIMIT or (not reason and self._written == self.cap)):
            raise ModelRefused(
                f"model {model}: its answer was cut off at {self.cap} tokens, the default under "
                "this budget: set a higher max_tokens, and a budget that covers it"
            )
        is_as_asked = self._has_own_limit and not is_empty
        if reason in OUT_OF_CONTEXT or (reason in AT_LIMIT and not is_as_asked):
            raise ModelRefused(
                f"model {model}: its answer was cut off ({reason}): set a higher max_tokens, or "
                "shorten the prompt"
            )

    def _pay(self, tokens: int, usd: float) -> None:
        with _no_replay():
            self._ctx.spend(tokens=tokens, usd=usd)

    @contextmanager
    def _settling(self) -> Iterator[None]:
        self._is_aborted = False
        try:
            with self.observation.running(), sending(self._sending):
                yield
        except Exception as error:
            if (end := self._sending.end) and end.failure:
                vars(error)[IS_TRANSIENT] = not end.failure.is_final
            elif not end and any(isinstance(each, JSONDecodeError) for each in causes_of(error)):
                vars(error)[IS_TRANSIENT] = True  # A response that was not seen has broken off.
            # An answer that has begun has a cost, whatever status a framework gives its error.
            status = 0 if end else status_of(error)
            is_turned_away = status in UNBILLED or (400 <= status < 500 and status != 408)
            if is_turned_away or self._sending.is_refused:
                self._pay(tokens=0, usd=0)
            # A durable run waits by itself, and records the error that it gives up on.
            if LANE.get() is None and is_transient(error) and (seconds := retry_after(error)):
                vars(error)[ASKED_PAUSE] = seconds
            # Outside steps and durable runs, another attempt would also repeat what came before.
            if (STEP.get() or LANE.get()) and is_transient(error) and not self._is_aborted:
                mark(error, outage_at(self._vendor, self._model, retry_after(error)))
            elif not self._is_aborted and (is_transient(error) or status in REFUSING):
                provider = outage_at(self._vendor, self._model).provider
                blame_provider(error, provider, may_pass=is_transient(error))
            raise

    def _usd(self, usage: Usage, terms: Mapping[str, str]) -> float | None:
        if self._model in _prices:
            read, written = _prices[self._model]
            total = read * int(usage.input_tokens or 0) + written * int(usage.output_tokens or 0)
            return total / MILLION
        for provider in dict.fromkeys((self._provider or None, None)):
            with suppress(LookupError):
                price = calc_price(usage, self._model, provider_id=provider, price_context=terms)
                return float(price.total_price)
        return None
