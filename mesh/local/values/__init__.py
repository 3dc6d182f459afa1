"""Converts between Python's typed values and the plain ones that travel."""
