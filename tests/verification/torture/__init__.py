"""`make torture`: five real hosts under faults, judged by what clients and handlers saw."""
