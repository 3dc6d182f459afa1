"""What an agent asks and how it is, as its worker finds out."""

import threading
from contextlib import suppress
from typing import Any

import pytest

from mesh.agent import Agent, Bid, Offer
from mesh.agent.declaration.pricing import Handler
from mesh.agent.process.bid_health_polling import BidHealthPolling, Bounded, NoAnswer
from mesh.agent.process.loop import LoopHost
from mesh.local.ipc.codec import pack
from mesh.local.messages import Health, LocalMessage, Price, SkillPrice
from tests.support.processes.rig import until
from tests.support.workers.endings import ENDINGS

PATIENCE_S = 20


class Heard:
    """What the peer is told."""

    def __init__(self, agent: Agent) -> None:
        @agent.skill(slots=3)
        def work() -> None: ...

        self.messages: list[LocalMessage] = []
        self._came = threading.Semaphore(0)
        self.loop = LoopHost(agent.loop)
        threading.Thread(target=self.loop.run, daemon=True).start()
        self.asking = BidHealthPolling(agent, self.loop, self._take, lambda skill: 2)

    def _take(self, message: LocalMessage) -> None:
        self.messages.append(message)
        self._came.release()

    def next(self) -> LocalMessage:
        assert self._came.acquire(timeout=PATIENCE_S)
        return self.messages.pop(0)

    def next_price(self) -> Price:
        told = self.next()
        assert isinstance(told, Price)
        return told


@pytest.fixture
def agent() -> Agent:
    return Agent("asked")


def test_a_price_is_told_again_and_again_and_says_how_long_it_holds(agent: Agent) -> None:
    offers: list[Offer] = []

    @agent.bid(every=0.05, timeout=20)
    def price(offer: Offer) -> Bid:
        offers.append(offer)
        return Bid(seconds=0.25, cost=2, confidence=0.9)

    heard = Heard(agent)
    heard.asking.start()
    asked = [SkillPrice(name="work", duration_us=250_000, cost=2_000_000, confidence=900_000)]
    assert heard.next() == Price(agent="asked", prices=asked, valid_ms=22_050)
    heard.next()
    assert offers[0] == Offer("work", "1", slots=3, running=2)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_handler_that_raises_has_no_price(agent: Agent, is_async: bool) -> None:
    def price(offer: Offer) -> Bid:
        raise RuntimeError("no list of prices")

    async def later(offer: Offer) -> Bid:
        return price(offer)

    agent.bid(every=0.05, timeout=PATIENCE_S)(later if is_async else price)
    heard = Heard(agent)
    heard.asking.start()
    told = heard.next()
    assert isinstance(told, Price)
    assert told.prices == []
    assert told.fault == "work@1: its handler raised RuntimeError: no list of prices"


def test_a_handler_that_hangs_is_not_asked_again_before_it_ends(agent: Agent) -> None:
    began, let_go = threading.Event(), threading.Event()
    calls: list[Offer] = []

    @agent.bid(every=0.05, timeout=0.05)
    def price(offer: Offer) -> None:
        calls.append(offer)
        began.set()
        let_go.wait()

    heard = Heard(agent)
    heard.asking.start()
    assert "did not answer in 0.05 s" in heard.next_price().fault
    assert "an earlier call of the agent's handler is still running" in heard.next_price().fault
    assert began.wait(PATIENCE_S)
    assert len(calls) == 1
    let_go.set()
    while not (told := heard.next_price()).prices:
        continue
    assert told.prices == [SkillPrice(name="work")], "None asks for nothing"


def test_health_is_told_where_it_changes(agent: Agent) -> None:
    answers = [None, True, "", "down", "down", False, "up to a point"]
    given = iter(answers)

    @agent.health(timeout=PATIENCE_S)
    def backend() -> object:
        return next(given, None)

    heard = Heard(agent)
    for _ in answers:
        heard.asking.look()
    reasons = [m.sick for m in heard.messages if isinstance(m, Health)]
    assert reasons == ["", "down", "its health handler returned False", "up to a point"]


def test_a_coroutine_that_does_not_answer_in_time_is_cancelled_and_its_agent_sick(
    agent: Agent, monkeypatch: pytest.MonkeyPatch
) -> None:
    import asyncio

    began, ended = threading.Event(), threading.Event()

    @agent.health(timeout=0.05)
    async def backend() -> None:
        try:
            began.set()
            await asyncio.sleep(600)
        finally:
            ended.set()

    heard = Heard(agent)
    post = heard.loop.post

    def post_and_see_it_begin(*call: Any) -> None:
        post(*call)
        assert began.wait(PATIENCE_S)

    monkeypatch.setattr(heard.loop, "post", post_and_see_it_begin)  # its time runs from there
    heard.asking.look()
    assert heard.messages == [Health(agent="asked", sick="its handler did not answer in 0.05 s")]
    assert ended.wait(PATIENCE_S)


@pytest.mark.parametrize("answer", [1.5, object()])
def test_an_invalid_answer_from_a_health_handler_makes_the_agent_sick(
    agent: Agent, answer: object
) -> None:
    agent.health(timeout=PATIENCE_S)(lambda: answer)
    heard = Heard(agent)
    heard.asking.look()
    assert "a health handler must return None, True, False or a reason" in str(heard.messages[0])


@pytest.mark.parametrize(
    ("fields", "word"),
    [
        ({"seconds": -1}, "numbers, 0 or greater"),
        ({"cost": float("inf")}, "numbers, 0 or greater"),
        ({"seconds": float("nan")}, "numbers, 0 or greater"),
        ({"confidence": 1.1}, "not between 0 and 1"),
    ],
)
def test_a_bid_that_makes_no_sense_is_refused(fields: dict[str, float], word: str) -> None:
    with pytest.raises(ValueError, match=word):
        Bid(**fields)


def test_an_agent_has_one_handler_of_each_kind(agent: Agent) -> None:
    agent.bid(lambda offer: None)
    agent.health(lambda: None)
    with pytest.raises(ValueError, match="has a bid handler already"):
        agent.bid(lambda offer: None)
    with pytest.raises(ValueError, match="has a health handler already"):
        agent.health(lambda: None)
    with pytest.raises(ValueError, match="every must be between"):
        Agent("hasty").bid(every=0.001)(lambda offer: None)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("how", ["no text", "exit", "odd base", "half a letter returned"])
def test_whatever_a_health_handler_does_it_is_asked_again(
    agent: Agent, is_async: bool, how: str
) -> None:
    answers = [ENDINGS[how], lambda: None]

    def look() -> object:
        return answers.pop(0)() if answers else None

    async def later() -> object:
        return look()

    agent.health(every=0.05, timeout=PATIENCE_S)(later if is_async else look)
    heard = Heard(agent)
    heard.asking.start()
    first, second = heard.next(), heard.next()
    assert isinstance(first, Health)
    assert first.sick
    assert second == Health(agent="asked")
    pack(first)


@pytest.mark.parametrize("library", ["asyncio", "trio"])
def test_a_coroutine_whose_time_was_over_before_it_began_is_asked_again(library: str) -> None:
    async def health() -> str:
        return "well"

    loop, may_go_on = LoopHost(library), threading.Event()
    threading.Thread(target=loop.run, daemon=True).start()
    loop.want()
    loop.post(may_go_on.wait, PATIENCE_S)
    ask = Bounded(Handler(health, every=1, timeout=0.1), loop)
    with pytest.raises(NoAnswer, match="did not answer"):
        ask()
    may_go_on.set()

    def is_answered() -> bool:
        with suppress(NoAnswer):
            return ask() == "well"
        return False

    until(is_answered, "an answer")
