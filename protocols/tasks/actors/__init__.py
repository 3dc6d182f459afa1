"""Actors: keys that run one task at a time and have a memory. See docs/protocols/actors.md.

addressing.py   which actor a call is for, and the id of its turn
rows.py         how an actor and its mailbox are stored
mailboxes.py    which turn holds an actor's key
memory.py       reading and changing an actor's memory
turn_steps.py   the steps that only turns have
calls.py        calls from handlers, which usually live in another partition
cleaning.py     expiry, and deleting memory in portions
"""
