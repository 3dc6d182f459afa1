"""Workers that are not members: both ends of their links. See docs/internals/workers.md.

`supervisor`, `handlers`, `dialling`, `link` and `revocations` run in `mesh worker`, and import
neither trio nor the core. `service`, `connection`, `guard` and `inviting` run in a peer.
"""
