"""Step-by-step tests of the state machines."""
