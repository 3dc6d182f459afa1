"""Builds the requests of clients and handlers, and reads their answers."""
