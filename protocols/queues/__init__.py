"""Queues, whose tasks wait until somebody takes them. See docs/design/tasks.md#queues-and-takers.

messages.py       what a taker's peer asks of a partition's leader, and the answers
offers.py         says which tasks are ready, blocked and held
tickets.py        hands a task to one taker, and accepts what that taker reports
predecessors.py   holds a task at the gate until the tasks that it comes after are done
"""
