"""Keeps secrets out of everything that leaves a worker."""
