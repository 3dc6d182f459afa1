"""The simulated machines and their network, and the facts that are gathered for checkers."""
