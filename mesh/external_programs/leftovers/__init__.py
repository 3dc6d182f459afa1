"""Tells work from leftovers where git itself does not: ignored files, and inner repositories."""
