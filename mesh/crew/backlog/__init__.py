"""Reads a backlog, and follows it during a run.

    bytes ──► reading ──► outline ──► markdown, plans ──► drafts ──► linking ──► items
                 └──────► trackers ─────────────────────────┘

`versions` says when the file has new bytes, and `live` takes their items into the crew, as `edits`
merges them. `requests` says which of those ask again for what has landed, with the help of git's
`history`. `naming` tells one backlog from another.

An item's title and text are untrusted. Only its id reaches a command, and an id consists of
letters, digits, dots, dashes and underscores.
"""
