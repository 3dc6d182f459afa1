"""Tests of the archive, with a scripted mesh."""
