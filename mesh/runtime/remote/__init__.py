"""Workers that are not members: both ends of their links. See docs/design/workers.md.

`supervisor`, `handlers`, `dialling`, `link` and `revocations` run in `mesh worker`, and import
neither trio nor the core. `service`, `connection`, `guard` and `inviting` run in a peer.
"""
