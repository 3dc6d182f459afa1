"""Lists and searches tasks, in memory and on disk, and builds the text index."""
