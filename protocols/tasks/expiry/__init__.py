"""Deletes rows whose time has come, for the engine and its features.

sweeper.py     when and how fast any table of expiring rows is swept
values.py      named values that are deleted at a given time
discarded.py   the rows under a prefix that is no longer used
"""
