"""Tests of single packages, in folders that mirror the source."""
