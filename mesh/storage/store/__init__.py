"""The partition store: the rows of a peer's replicas, in one SQLite file.

It keeps the rules of `protocols/partitions/storage/store.py`. The event loop reads through a
`StoreReader`. `StoreThreads` carries out writes with a `StoreWriter`, and computes checksums.
Other modules notice a copied, superseded or damaged store before its peer runs.
"""
