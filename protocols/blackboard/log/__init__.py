"""The signed log of each writer's ops, and their causal order."""
