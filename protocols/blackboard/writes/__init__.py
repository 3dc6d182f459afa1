"""The write path, for the writes of this peer's clients and for those of other members.

Read the files in this order:

1. `edits` turns a client's request into ops, and `update_ops` does so for the parts of an update.
2. `local_writes` numbers, signs and journals those ops, and `pushes` sends them to the members.
   Concurrent requests share an `open_segment` until then.
3. `remote_writes` verifies and stores the ops that members send, and detects forks.
4. `writers` keeps the credentials that say who may write, and with which roles.
5. `quota` decides whether a write fits, and `refused_writes` remembers the members' that did not.
"""
