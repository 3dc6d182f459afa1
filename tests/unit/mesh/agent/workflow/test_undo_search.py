"""The search for `compensate` follows methods of every kind, and only those that are named."""

import functools

import pytest

from mesh.agent.workflow.undo_functions import may_compensate


def register(*given):
    given[-1].compensate(print)


class Supplier:
    plain, static, of_class = register, staticmethod(register), classmethod(register)
    in_part, cached = functools.partialmethod(register), functools.cache(register)
    read = property(register)

    def harmless(self, ctx):
        return ctx.step(print)


class Hotel(Supplier):
    def through_super(self, ctx):
        super().plain(ctx)


class Booking:
    __aenter__ = register


class Desk:
    def __init__(self, supplier):
        self.supplier = supplier


DESK, BOUND, PARTIAL = Desk(Hotel()), Hotel().plain, functools.partial(register)


def make():
    return Hotel()


def declared(ctx, hotels: list[Hotel]):
    hotels[0].plain(ctx)


@pytest.mark.parametrize(
    "handler",
    [
        lambda ctx: Hotel().plain(ctx),
        lambda ctx: Hotel.static(1, ctx),
        lambda ctx: Hotel.of_class(1, ctx),
        lambda ctx: Hotel().in_part(ctx),
        lambda ctx: Hotel().cached(ctx),
        lambda ctx: Hotel().read,
        lambda ctx: Hotel().through_super(ctx),
        lambda ctx: Booking(),
        lambda ctx: DESK.supplier.plain(1, ctx),
        lambda ctx: BOUND(1, ctx),
        lambda ctx: PARTIAL(1, ctx),
        lambda ctx: make().plain(ctx),
        Hotel().through_super,
        declared,
    ],
)
def test_an_undo_step_is_found(handler):
    assert may_compensate(handler)


def test_another_method_of_the_same_class_does_not_count():
    assert not may_compensate(lambda ctx: Hotel().harmless(ctx))
