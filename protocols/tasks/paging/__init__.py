"""Tasks that only wait, or have ended, leave their leader's memory and stay on disk as rows.

See docs/protocols/paging.md. `stored/` reads such tasks without loading them.

    pager.py      pages tasks out when memory is full, and in when they are wanted
    families.py   which tasks leave together, and whether they may leave now
    backlog.py    which queued tasks may wait on disk, and when they are fetched
    entries.py    what the index (`rows/index.py`) says of a task that is paged out
    loading.py    makes tasks in memory of rows
    dormant.py    does so in portions for a new leader, and large_families.py for earlier data
    expiry.py     deletes ended tasks

    text_indexer.py      builds, cleans and deletes the text indexes (`rows/text_rows.py`)
    segment_builder.py   collects the signatures of one segment of such an index
"""
