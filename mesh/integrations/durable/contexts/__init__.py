"""Records what tools and nodes change in a run's context or dependencies, and replays it.

objects     which objects belong to a context, and what is in them
values      how a new value is written and rebuilt
outlines    how a change is noticed that cannot be recorded
snapshots   what has changed, as edits that can be made again
authors     which code has changed it
changes     how changes are recorded
restoring   when a replay makes each of them again
watching    what the integrations call
"""
