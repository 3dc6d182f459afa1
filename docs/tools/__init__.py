"""Builds the manual's site (`make docs`), and generates its reference (`make reference`)."""
