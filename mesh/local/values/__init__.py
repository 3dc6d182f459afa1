"""Converts between Python's typed values and the plain values that are sent between processes."""
