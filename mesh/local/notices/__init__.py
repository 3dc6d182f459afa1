"""The checks for problems with a mesh's work, and the watch that reports new problems.

`mesh doctor` shares the checks of stranded runs, stalled reactions and workflows' warnings.
"""
