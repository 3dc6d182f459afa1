"""Sealed-bid auctions that decide which peers run tasks. See docs/internals/auction.md."""
