"""Sealed-bid auctions that decide which peers run tasks. See docs/design/market.md#the-auction."""
