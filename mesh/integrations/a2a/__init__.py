"""Calls remote Agent2Agent (A2A) agents through the official SDK. This needs the ``a2a`` extra.

`skills` registers a workflow for each skill that `card` reads. `workflow` is that workflow, and
`exchanges` has its steps. They reach the agent through `endpoint`, and `values` converts the data.
"""

from mesh.integrations.durable.extras import needs_extra

with needs_extra("a2a"):
    import a2a.client  # noqa: F401
