"""Brings the members' replicas together, and deletes what all of them are done with."""
