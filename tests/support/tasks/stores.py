"""Marks that say where a `Mesh` without `founders` has its tasks. By default it is a partition."""

import pytest

in_local_store = pytest.mark.parametrize("task_store", ["local"], indirect=True)
"""For a test of the local store: no peer reaches a partition."""
in_both_stores = pytest.mark.parametrize("task_store", ["partition", "local"], indirect=True)
"""For a test of what is stored, because the journal and the rows are written by different code."""
