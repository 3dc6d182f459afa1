"""A remembered pass is as good as a run."""
