"""Sealed-bid auctions that decide which peers run tasks.

A peer that has tasks is an *issuer*. It opens a *lot* for slots of a skill. The *bidders* that host
the skill commit to their bids and then reveal them, and the winners grant slots under a lease.
`docs/design/market.md#the-auction` gives the design. Read the files in this order:

- `messages.py`: the protocol, from invitation to award, lease and recall.
- `sealed_bids.py` and `clearing.py`: commit and reveal, and the function that picks the winners.
- `lots.py` and `issuer.py`: the issuer's state, and its half of the protocol.
- `supply.py` and `bidder.py`: the bidder's slots, and its half of the protocol.
- `auction.py`: the state machine that combines both halves, with the invariants.
- `candidates.py` and `reputation.py`: whom an issuer invites, and how it weighs their bids.
- `waiting.py` and `urgency.py`: how a busy bidder shares its slots, within and between priorities.
- `task_lots.py` and `price_lists.py`: quotes for single tasks, and standing prices.
- `commands.py`, `events.py`, `records.py`, `parameters.py` and `timers.py`: the machine's inputs,
  its outputs, what it stores, its timeouts and limits, and its deadlines.
"""
