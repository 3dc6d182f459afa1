"""Runs other programs as agents. See docs/design/commands.md.

`skills` implements `Agent.add_command`, and `offers` the agent of `mesh offer`. `attempts` runs a
command for a task, whose result and cost `output` and `costs` read. The rest needs no handler:
`worktrees` gives a command its own checkout, `streams` feeds and reads it, and `guarded` has a
`guard` process run it.
"""
