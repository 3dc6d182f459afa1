"""Confines the commands that run in a clone. See docs/design/sandbox.md.

`launcher` starts each of them. It takes what they may see from `access` and `toolchains`, their
home from `homes`, and a known agent's settings from `accounts`, whose `logins` it keeps fresh.
`bubblewrap` turns that into a command line. `nesting` checks an agent's own sandbox.
"""
