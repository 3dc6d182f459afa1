"""Where the requests of other peers arrive at a leader. `requests/` is the other side."""
