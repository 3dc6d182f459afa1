"""The commands of `mesh crew`, which is in `mesh.crew`.

`run`, `items` and `work` have the commands. `display` prints their tables and summaries, and
`machine` has what a crew needs to know about this machine's meshes.
"""
