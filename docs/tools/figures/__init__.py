"""Measures the figures of docs/benchmarks.md, and writes that page: `make figures`."""
