"""Runs a test many times, with faults that are aimed at the effects of its own handlers.

The simulator's executor tells a probe before and after each effect, and the probe answers with how
long to hold the handler up. A delay keeps the messages of one attempt in order, as a worker's
socket does, except for the requests that a peer passes on to others. A forced replay is the
hand-over of a deploy. A framework's tools and nodes are wrapped inside the framework, during a run
only, so that an injected error meets its own error handling.

A test is written for a calm mesh. So its waits get back the time that faults have cost, and its
requests wait until the mesh has recovered. A model's outage that the test has started stands still
meanwhile, because the test counts on both. Handlers get no such protection. Only `overtake`
withholds that time, until the test's next action, because actions would otherwise never overlap. A
failure then counts only if the test passes with the two actions swapped, or the mesh does not let
them swap.

Stalls last a fixed 40 s, so that a reader can tell which limits may run out. They are default
faults, because the path after a timeout is seldom tested. A limit's error that reaches the test is
an honest answer, and voids the run. An assertion that a short timer never wins cannot be told from
a broken invariant, so it fails, and the message names the timer and the fault to leave out.

A dead handler is not unwound, because kill -9 runs no `finally` block. Only the locks in its `with`
statements are freed.

A plain step gets a lockstep thread, so that others run while it sleeps. Handlers get the context
variables from before the test. A plain `LocalMesh` does neither, because released tests may rely on
its one thread and its shared variables.

The clocks are replaced without a library such as time-machine, because they must follow the
simulation at each reading, and stay real for other threads and for real event loops. Replacing
`datetime.now` and the methods of locks relies on CPython. Only the run without faults checks that
the mesh falls silent and drains, because that takes half of a run.
"""
