"""Compares names, flags, routes and version numbers with those of each release."""
