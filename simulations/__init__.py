"""A deterministic simulator that runs many peers' production code in virtual time, with faults."""
