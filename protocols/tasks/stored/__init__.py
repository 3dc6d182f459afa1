"""Reads and searches the tasks that are paged out (`paging/`), without loading them."""
