"""A worker's side of `mesh dev`: its output, imports and breakpoints. No other worker loads it."""
