"""Tasks that only wait, or have ended, leave their leader's memory and stay on disk as rows.

See docs/design/tasks.md#paging. `stored/` reads such tasks without loading them.

    pager.py        pages tasks out when memory is full, and in when they are wanted
    families.py     which tasks leave together, and whether they may leave now
    entries.py      what the index (`rows/index.py`) says of a task that is paged out
    unloading.py    takes tasks out of memory
    loading.py      reads tasks from rows; recovery.py rebuilds them, and resumption.py queues them
    dormant.py      does so in portions for a new leader, and large_families.py for earlier data
    expiry.py       deletes ended tasks

`placement/backlog.py` decides which queued tasks may wait on disk.

Work on many tasks is done in portions, between which the following holds:

- A failover: Children that have not been resumed are *dormant*, and show as waiting.
- Stopping a run: None of its children starts.
- Many timers at once: No task starts after its deadline.
- A redrive: Children are reopened as dormant, and the run last. If that is interrupted, they are
  cancelled without having run, and the redrive can be repeated.
- Continue-as-new, or a plain task's retry: The next attempt waits until the old steps are deleted.
- An erasure: Descendants go first, so the request can be repeated.
"""
