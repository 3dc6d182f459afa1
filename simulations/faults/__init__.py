"""Injects the faults of a `simulations.schedule`, and plays the operator who repairs them."""
