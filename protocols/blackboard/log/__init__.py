"""Each writer's signed log of ops, and the delivery of those ops in causal order.

Read the files in this order:

1. `ops` defines an op, its dot and its causal context.
2. `version_vectors` records which ops of each writer a replica has seen.
3. `segments` signs a batch of ops, and `merkle` lets a peer prune that batch and still prove it.
4. `chains` holds the log of each writer's generation, and detects forks.
5. `kept_segments` stores a chain's segments as rows.
6. `causal_delivery` holds an op back until its causal context has arrived.
7. `partial_groups` finds an atomic group of edits that is only partly applied.
8. `retirement` keeps a writer's earlier chains out of version vectors.
"""
