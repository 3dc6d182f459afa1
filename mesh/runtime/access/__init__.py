"""Access tokens, and what a peer lets their holders do."""
