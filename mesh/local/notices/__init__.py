"""What has gone wrong with a mesh's work: the checks, and the watch that reports what is new.

`mesh doctor` shares the checks of stranded runs, stalled reactions and workflows' warnings.
"""
