"""What a peer keeps on disk: journal, partition store, keys, lock, and the folder's layout.

docs/reference/formats.md has the formats, and what each failure does.
"""
