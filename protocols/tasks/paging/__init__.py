"""Tasks that only wait, or have ended, leave their leader's memory and stay on disk as rows.

See docs/internals/paging.md. `stored/` reads such tasks without loading them.

    pager.py        pages tasks out when memory is full, and in when they are wanted
    families.py     which tasks leave together, and whether they may leave now
    entries.py      what the index (`rows/index.py`) says of a task that is paged out
    unloading.py    takes tasks out of memory
    loading.py      reads tasks from rows; recovery.py rebuilds them, and resumption.py queues them
    dormant.py      does so in portions for a new leader, and large_families.py for earlier data
    expiry.py       deletes ended tasks

`placement/backlog.py` decides which queued tasks may wait on disk.
"""
