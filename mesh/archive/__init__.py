"""The archive of ended runs, and SQL over it.

This package is a client of the mesh, and needs the extra `archive`. A peer never imports it.
"""
