"""Asks an agent's bid handler for a skill's price in virtual time, as a worker process would."""

import inspect
from collections.abc import Callable
from contextlib import closing

from mesh.agent.declaration.pricing import Handler, Offer, price_of
from protocols.auction.commands import SetPrice
from simulations.executor.hosted_agents import HandlerSkill


def poll_price(
    hosted: HandlerSkill,
    running: Callable[[], int],
    tell: Callable[[SetPrice], object],
    after: Callable[[float, Callable[[], None]], None],
) -> None:
    """Tell a peer the skill's price whenever it changes, if its agent has a bid handler."""
    key, handler = (hosted.name, hosted.skill.version), hosted.agent.bidding
    if handler is None:
        return

    def ask(told: SetPrice | None = None) -> None:
        offer = Offer(*key, hosted.slots, running())
        try:
            said = price_of(offer, _answer(handler, offer))
            numbers = (said.duration_us, said.cost, said.confidence)
            name = hosted.agent.name
            price = SetPrice(*key, *numbers, name, usd=said.usd, category=said.category)
        except Exception:  # noqa: BLE001  # Whatever it raises is no answer.
            price = SetPrice(*key, is_unknown=True)
        if price != told:
            tell(price)
        after(handler.every, lambda: ask(price))

    after(0, ask)


def _answer(handler: Handler, offer: Offer) -> object:
    answer = handler.function(offer)
    if not inspect.iscoroutine(answer):
        return answer
    with closing(answer):
        try:
            answer.send(None)
        except StopIteration as returned:
            return returned.value
    raise TimeoutError("in virtual time, a bid handler cannot wait for anything")
