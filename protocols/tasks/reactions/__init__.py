"""Reactions: rules that turn changes of the blackboard into tasks. See docs/internals/reactions.md.

key_state.py   what is recorded about one key, and whether its present version needs a task
share.py       the rows of one reaction in one partition, and the keys that are to be looked at
reactions.py   looking at keys, and starting and ending their tasks
requests.py    listing and removing reactions
"""
