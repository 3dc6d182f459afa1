"""What peers, workers and clients must agree on: limits, formats and rules, without any I/O."""
