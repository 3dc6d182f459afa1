"""A peer bids the slots of its remote workers by their labels and their prices."""

import pytest

from protocols.auction import messages
from protocols.auction.bidder import Bidder
from protocols.auction.clearing import clear, scores
from protocols.auction.commands import PricedSlots, SetGroupPrices
from protocols.auction.parameters import TENURE_NS
from protocols.machine import Now
from protocols.outbox import Outbox
from protocols.signals import CapacityChanged

ME, ISSUER, SEED = b"m" * 32, b"i" * 32, bytes(32)


class Peer:
    def __init__(self, groups):
        self.outbox, self.now, self.lots = Outbox(), Now(1, 1), 0
        self.bidder = Bidder(ME, bytes, self.outbox)
        for labels, prices in groups.items():
            slots = sum(price.slots for price in prices)
            self.bidder.set_capacity(CapacityChanged("s", "1", slots, labels), self.now)
            self.bidder.supply.price_group(SetGroupPrices("s", "1", labels, tuple(prices)))

    def auction(self, units, requires=(), multiplier=1_000_000):
        """Runs a lot that only this peer bids in. Returns its messages and events by kind."""
        self.lots += 1
        lot, invited = messages.lot_id(ISSUER, 1, self.lots), (messages.Candidate(ME, multiplier),)
        invite = messages.Invite(lot, "s", "1", units, 0, 1, 1, SEED, invited, requires=requires)
        self.bidder.on_invite(ISSUER, invite, self.now)
        said = self.said()
        if reveal := said.get("Reveal"):
            sealed = (messages.Sealed(ME, said["Commit"].commitment),)
            opened = (messages.Opened(ME, reveal.nonce, reveal.schedule),)
            won = clear(units, {ME: multiplier}, SEED, opened, {})
            award = messages.Award(lot=lot, sealed=sealed, opened=opened, winners=won)
            self.bidder.on_award(ISSUER, award, self.now)
        self.bidder.check()
        return said | self.said()

    def said(self):
        said = [getattr(each, "message", None) or each.event for each in self.outbox.take()]
        return {type(each).__name__: each for each in said}


def test_only_slots_with_all_required_labels_are_offered():
    peer = Peer({("eu",): [PricedSlots(8)], ("gpu",): [PricedSlots(2)]})
    granted = peer.auction(10, ("gpu",))["SlotsGranted"]
    assert (granted.group, granted.slots) == (("gpu",), 2)
    assert peer.auction(1, ("gpu",))["Decline"].reason == "busy"
    assert peer.auction(1, ("eu", "gpu"))["Decline"].reason == "no-skill"


def test_each_slot_has_its_workers_price_and_the_cheap_ones_go_first():
    peer = Peer({(): [PricedSlots(2, cost=5), PricedSlots(2, cost=90)]})
    costs = [[unit.cost for unit in peer.auction(count)["Reveal"].schedule] for count in (1, 2, 2)]
    assert costs == [[5], [5, 90], [90]]


@pytest.mark.parametrize("multiplier", [500_000, 4_000_000])
def test_mixed_prices_make_a_valid_schedule_under_any_multiplier(multiplier):
    peer = Peer({(): [PricedSlots(1, 1000), PricedSlots(1, 10, cost=1000)]})
    assert scores(peer.auction(2, multiplier=multiplier)["Reveal"].schedule, multiplier)


def test_groups_are_used_by_price_then_by_fewest_labels_and_announce_each_other():
    dear = [PricedSlots(1, cost=9)]
    peer = Peer({("gpu",): dear, (): dear, ("eu", "spot"): [PricedSlots(1)]})
    lots = [peer.auction(3) for _ in range(3)]
    assert [lot["SlotsGranted"].group for lot in lots] == [("eu", "spot"), (), ("gpu",)]
    assert ["Vacancy" in lot for lot in lots] == [True, True, False]


def test_an_issuers_unlabelled_work_makes_room_for_its_labelled_work():
    peer = Peer({("gpu",): [PricedSlots(4)]})
    peer.auction(4)
    peer.bidder.supply.exact("s", "1", ("gpu",)).queued = 4
    assert "Recall" not in peer.auction(4, ("gpu",))
    peer.now = Now(1 + TENURE_NS, 1)
    assert peer.auction(4, ("gpu",))["Recall"].slots == 2
