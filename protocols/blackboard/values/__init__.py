"""The CRDTs: how a key's live ops read as a value, and who may write them.

Read the files in this order:

1. `replica` applies ops, and `key_state` stores the live ops of one key.
2. `crdts` computes a value of each type from those ops, and `pheromones` computes decay.
3. `resets` keeps deleted amounts out of counters, and `receipts` makes a retried write count once.
4. `turns`, `attempts` and `write_backs` keep a delayed write from replacing a newer one.
5. `policies` restricts the writes under a prefix, and `expired_bytes` helps to enforce its quota.
6. `former_writers` lists the peers whose writes a restore has signed again.
7. `staged_updates` holds the new values of updates until the electors have agreed on them.
"""
