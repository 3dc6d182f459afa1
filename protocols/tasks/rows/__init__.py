"""How the tasks of a partition are kept as its rows."""
