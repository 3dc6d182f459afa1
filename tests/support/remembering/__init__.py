"""Remembers which folders of tests have passed, under a hash of all that they depended on."""
