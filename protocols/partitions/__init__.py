"""Partitions: a fixed number of Raft groups, each of which replicates a set of rows on disk."""
