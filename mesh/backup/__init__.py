"""Backups of a running mesh, and restoring a mesh from one. A peer never imports this package."""
