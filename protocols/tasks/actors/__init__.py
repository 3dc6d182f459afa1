"""Actors: keys that run one task at a time and have a memory. See docs/design/workflows.md#actors.

mailboxes.py    which turn holds an actor's key
memory.py       reading and changing an actor's memory
turn_steps.py   the steps that only turns have
calls.py        calls from handlers, which usually live in another partition
channels.py     the durable channels between partitions that carry these calls
expiry.py       expiring idle actors

Turns get their ids in `lifecycle/addressing.py`, and `rows/actor_rows.py` stores actors.
"""
