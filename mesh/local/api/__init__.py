"""The APIs that clients and handlers share, for coroutines."""
