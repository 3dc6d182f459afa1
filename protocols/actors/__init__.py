"""Actors: keys that run one task at a time and have a memory. See docs/design/workflows.md#actors.

mailboxes.py    which turn holds an actor's key
memory.py       reading and changing an actor's memory
turn_steps.py   the steps that only turns have
calls.py        calls from handlers, which usually live in another partition
messages.py     what such a call and its turn tell each other, over the engine's channels
expiry.py       expiring idle actors

Turns get their ids in `tasks/lifecycle/addressing.py`, and `tasks/rows/actor_rows.py` has the rows.
"""
