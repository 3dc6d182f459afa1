"""A worker's side of `mesh dev`: its output, files and breakpoints. No other worker loads it."""
