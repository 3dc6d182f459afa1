"""What the end of a voter's task counts as, and which of the signed answers count."""
