"""Serves clients and workers on the local socket, with a module for each group of requests."""
