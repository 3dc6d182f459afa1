"""The commands of `mesh crew`, which is in `mesh.crew`.

`run`, `items` and `work` have the commands. `display` prints their tables and summaries, `shown`
remembers what a user has seen of an item, and `machine` has what a crew needs to know about this
machine's meshes.
"""
