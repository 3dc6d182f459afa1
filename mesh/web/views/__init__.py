"""The views of the web UI, one in each module."""
