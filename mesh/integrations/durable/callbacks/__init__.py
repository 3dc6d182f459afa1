"""Records the functions that an application gives a framework, such as guardrails and hooks.

Callbacks are recorded by these rules:

- The record uses the snapshots that restore a context. It has the result, and the changes to the
  arguments and to the callback's own object. Existing programs count in their hooks, and rely on a
  replay to rebuild those counts.
- Module and class variables are left out, because all runs of a process share them. A replay would
  put old values over newer ones, and a record would hold tokens and other runs' data.
- The frameworks' fields become descriptors, and subclasses' methods are wrapped. Copies of the
  user's agents would miss those that tools and handoffs reach, and the calling code is spread over
  dozens of internal functions.
- A test lists the frameworks' callable fields and tool classes, and fails on one that is not
  classified.

A task that checks a stream holds the stream's reader back until its verdict. Recording how far the
reader had got would keep the stream flowing, but would take a further step for each verdict, and
would let unchecked text through.

Factories and readers of events run in every attempt, like the handler's own code. So do the
functions that make instructions and system prompts. A request that has been answered is not sent
again, so their new text changes no recorded answer. As steps they would undo three things that
users rely on:

- Prompts are private, but a step's value is not. A caller's token could read the system prompt in
  its own run, and `MESH_RECORD_PROMPTS=0` would not keep it off the disks.
- Marking such steps as sensitive would hide them from tokens, but `mesh export` would then refuse
  every such run without `--sensitive`.
- After a faulty prompt has been corrected, a redrive sends the corrected one.
"""
