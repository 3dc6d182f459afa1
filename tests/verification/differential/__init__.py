"""Generated workflows must do the same with and without faults."""
