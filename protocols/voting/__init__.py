"""Byzantine fault tolerant agreement: single decisions (ballots), and a small ordered log."""
