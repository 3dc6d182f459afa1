"""The rules for where replicas belong, and for what the loss of a peer means."""
