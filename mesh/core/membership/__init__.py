"""Facts that are derived from a core's view of the members. These modules only read the core."""
