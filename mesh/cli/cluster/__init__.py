"""The commands that start, stop, change and repair the peers of a mesh."""
