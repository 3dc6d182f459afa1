"""Reads the tasks that are paged out (`paging/`), without loading them."""
