"""The work that simulated clients, handlers and checkers agree on."""
