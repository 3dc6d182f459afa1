"""Sealed-bid auctions that decide which peers run tasks. See docs/protocols/auction.md."""
