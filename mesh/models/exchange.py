"""A request and its tries, without I/O: what it may cost, what came, what it cost, what next."""

import contextlib
import random
from collections.abc import Iterator
from typing import Any, Generic, TypeVar

import msgspec

from mesh.agent import Context, RetryAfter
from mesh.local.options import Backoff
from mesh.models.bounds import answer_bound, prompt_bound
from mesh.models.errors import ModelFailed, ModelRefused
from mesh.models.structured import Structure
from mesh.models.transport import Failure, excerpt

T = TypeVar("T")

ANSWER_LIMIT = 1_000_000
"""Characters of an answer."""
WAIT_MOST_S = 60.0
"""A longer wait is left to the mesh, where it holds no slot."""
RETRY_AFTER_MOST_S = 24 * 3600.0
BACKOFF = Backoff(first=1, growth=2, most=30)
BYTES_A_TOKEN = 4
USUAL_ANSWER_TOKENS = 512
"""What a rate limit counts for an answer whose length is open."""
LENGTHS = ("max_tokens", "max_completion_tokens")


class Usage(msgspec.Struct, frozen=True):
    """What an answer cost; `is_estimate` where the endpoint did not say, and bounds stand in."""

    input_tokens: int = 0
    output_tokens: int = 0
    usd: float = 0.0
    is_estimate: bool = False

    @property
    def tokens(self) -> int:
        """In and out."""
        return self.input_tokens + self.output_tokens


class Reply(msgspec.Struct, Generic[T], frozen=True):
    """A model's answer.

    Attributes:
        value: the text, or what it says as the type that was asked for.
        usage: what it cost.
        finish: why it ended: ``stop``, or ``length`` where it was cut off.
    """

    value: T
    usage: Usage
    finish: str


class _Message(msgspec.Struct, frozen=True):
    content: str | None = None
    refusal: str | None = None


class _Choice(msgspec.Struct):
    message: _Message | None = None
    delta: _Message | None = None
    finish_reason: str | None = None


class _Counts(msgspec.Struct):
    prompt_tokens: int = 0
    completion_tokens: int = 0
    total_tokens: int = 0


class _Chunk(msgspec.Struct):
    choices: list[_Choice] | None = None
    usage: _Counts | None = None


class Exchange:
    """One request, through all its tries.

    Attributes:
        body: what is sent. Under a budget it limits the answer's length.
        most: what a try has to reserve, by unit.
        likely_tokens: what a try counts against a rate.
        reply: the answer as text, once a try has succeeded.
    """

    def __init__(
        self,
        body: dict[str, Any],
        structure: Structure | None,
        context: Context | None,
        *,
        prices: tuple[float, float] | None,
        retries: int,
        length_field: str,
    ) -> None:
        self.body, self.context = dict(body), context
        self.reply: Reply[str] | None = None
        self._structure, self._retries, self._failures = structure, retries, 0
        self._usd_in, self._usd_out = (price / 1e6 for price in prices or (0, 0))
        budget = context.budget if context else {}
        if "usd" in budget and prices is None:
            raise ModelRefused(
                f"a budget in usd applies, and {body['model']} has no prices: write "
                "Model(…, prices=(IN, OUT)), in dollars for a million tokens"
            )

        given = {name: self.body.pop(name) for name in LENGTHS if name in body}
        self._length: int = min(given.values(), default=0)
        if not given and ("tokens" in budget or "usd" in budget):
            self._length = answer_bound(budget, self._usd_out)
        if self._length:
            self.body[LENGTHS[1] if LENGTHS[1] in given else length_field] = self._length
        formats = [body["response_format"]] if "response_format" in body else []
        self._prompt = prompt_bound(body["messages"], formats)
        most = self._priced(self._prompt, self._length)
        self.most: dict[str, Any] = {"tokens": most.tokens, "usd": most.usd}
        self.likely_tokens = self._prompt // BYTES_A_TOKEN + (self._length or USUAL_ANSWER_TOKENS)
        self._begin()

    def _begin(self) -> None:
        self._parts: list[str] = []
        self._characters = 0
        self._counts = _Counts()
        self._finish = ""
        self._has_declined = False

    @contextlib.contextmanager
    def trying(self) -> Iterator[None]:
        """Around one try, inside its reservation: spends what it cost, and checks the answer.

        Where the cost is unknown nothing is spent here, and so the whole reservation is.
        """
        self._begin()
        try:
            yield
        except Failure as failure:
            if failure.is_free:
                self._spend(Usage())
            raise
        if self._finish in ("", "error"):
            raise Failure("its answer broke off")
        text = "".join(self._parts)
        usage = self._usage(text)
        self._spend(usage)
        self._check(text)
        self.reply = Reply(text, usage, self._finish)

    def take(self, data: str) -> str:
        """Takes a whole answer or a chunk of one, and returns the text in it."""
        try:
            chunk = msgspec.json.decode(data, type=_Chunk)
        except msgspec.DecodeError:
            chunk = _Chunk()
        if chunk.choices is None and chunk.usage is None:
            raise Failure(f"what came is no chat completion: {excerpt(data)}")
        self._counts = chunk.usage or self._counts
        choice = chunk.choices[0] if chunk.choices else _Choice()
        self._finish = choice.finish_reason or ("stop" if choice.message else self._finish)
        said = choice.message or choice.delta or _Message()
        self._has_declined |= bool(said.refusal)
        if text := said.refusal or said.content:
            self._parts.append(text)
            self._characters += len(text)
        if self._characters > ANSWER_LIMIT:
            raise Failure(
                f"its answer is over {ANSWER_LIMIT} characters: set max_tokens", is_final=True
            )
        return said.content or ""

    def pause_after(self, failure: Failure) -> float:
        """Seconds until the next try; raises where there is to be none."""
        self._failures += 1
        reason = f"model {self.body['model']}: {failure}"
        if failure.is_final:
            raise ModelRefused(reason) from None
        # What a reader has been given cannot be taken back.
        is_last = self._failures > self._retries or (self.body.get("stream") and self._parts)
        if failure.wait_s is not None and (is_last or failure.wait_s > WAIT_MOST_S):
            raise RetryAfter(min(failure.wait_s, RETRY_AFTER_MOST_S), reason) from None
        if is_last:
            raise ModelFailed(reason) from None
        seconds = BACKOFF.pause(self._failures) if failure.wait_s is None else failure.wait_s
        if self.context:
            self.context.log(f"{reason}; trying again in {seconds:g} s", level="warning")
        return seconds * random.uniform(1, 1.25)

    def _check(self, text: str) -> None:
        if self._has_declined or self._finish == "content_filter":
            raise Failure(f"it declined to answer: {excerpt(text or self._finish)}", is_final=True)
        if self._structure is None:
            return
        try:
            self._structure.read(text)
        except msgspec.DecodeError as error:
            if self._finish == "length":
                raise Failure(
                    "its answer was cut off before it was whole: raise max_tokens", is_final=True
                ) from None
            raise Failure(f"its answer does not fit the type ({error}): {excerpt(text)}") from None

    def _usage(self, text: str) -> Usage:
        read, written, total = msgspec.structs.astuple(self._counts)
        if read > 0 and written >= 0:
            # Some count what a model thought in the total alone.
            return self._priced(read, max(written, total - read))
        written = self._length or len(text.encode(errors="replace"))
        return self._priced(self._prompt, written, is_estimate=True)

    def _priced(self, read: int, written: int, is_estimate: bool = False) -> Usage:
        return Usage(read, written, read * self._usd_in + written * self._usd_out, is_estimate)

    def _spend(self, usage: Usage) -> None:
        if self.context:
            self.context.spend(tokens=usage.tokens, usd=usage.usd)
