"""Turns what a core knows into plain values for clients."""
