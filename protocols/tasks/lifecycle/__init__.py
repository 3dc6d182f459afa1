"""The life of a task at its leader: accepted, attempted, ended, stopped and redriven."""
