"""What users can do to an existing task, with one file for each operation."""
