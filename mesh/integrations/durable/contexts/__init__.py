"""Records what tools and nodes change in a run's context or dependencies, and replays it.

objects     which objects belong to a context, and what is in them
values      how a new value is written and rebuilt
outlines    how a change is noticed that cannot be recorded
snapshots   what has changed, as edits that can be made again
authors     which code has changed it
changes     how changes are recorded
restoring   when a replay makes each of them again
watching    what the integrations call

The worker compares the context with a shallow copy around each event loop callback and each thread
function of the attempt. That tells it who made each change. Changes by tools and nodes are recorded
as edits, in a step before their outcome. A replay makes the edits of finished work in place and in
order, and drops those of work that runs again.

While a run has a mutable context, the loop's `call_soon` and `run_in_executor` are wrapped, and
each callback of that attempt costs time in proportion to the context's size. A call that changes
something costs one more step. Concurrent threads cannot be told apart, so a crash between their
outcomes can stop a strict run.
"""
