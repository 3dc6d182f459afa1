"""Repositories in which the tests run crews."""
