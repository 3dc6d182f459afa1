"""The blackboard: a replicated key-value store of CRDTs, which tolerates dishonest peers.

Every peer holds a full replica, and accepts writes without asking the others.
docs/design/blackboard.md gives the design. Read the code in this order:

1. `keys` names the entries and their types, and `commands` and `events` are the interface.
2. `log/` defines the signed ops, version vectors and causal delivery.
3. `values/` merges ops, and computes the CRDTs' values from them.
4. `store` keeps the log and the values consistent, with `expiries` and `removed_keys`.
5. `writes/` accepts the writes of clients and of other members.
6. `sync/` has anti-entropy, garbage collection and repair. `messages` is what peers exchange.
7. `blackboard` joins these parts into one state machine, whose settings are in `parameters`.
8. `change_feed` and `key_versions` tell watchers and reactions what has changed.
9. `records`, `storage/` and `write_behind` make the blackboard durable.
10. `update_order` and `update_view` serve `board.update`, which the electors put in order.
"""
