"""Raft for one replica of one group, free of I/O.

Read the files in this order:

- `storage.py`, `messages.py` and `events.py`: what a replica stores, sends and reports.
- `configuration.py` and `quorum.py`: the members, joint consensus and majorities.
- `replica.py`: the state machine, with elections, replication, membership changes and reads.
- `log.py` and `progress.py`: the log's unsynced tail, and flow control for each follower.
- `settings.py`: the election timeout and the limits.

A replica's *host*, which in a peer is the partitions protocol, does its I/O. Inputs such as
`receive`, `propose`, `heartbeat` and `wake` only change memory. After any number of them, the host
calls `take_output`, sends its messages and starts its write, so proposals that are made together
share one write. It calls `synced` when that write is durable, applies what `take_committed`
returns, and confirms that with `applied`.

The host and the replica keep to this contract:

- *Writes* are atomic, and become durable in order. Votes and acknowledgements appear only after
  their state is synced. A leader sends entries while it is still writing them, and counts itself
  only afterwards.
- *Heartbeats* do not wait for the disk, so the host has to notice a disk that has stalled.
- *A proposal* has succeeded if the entry that is applied at its index has its term. The commit
  index is not stored, and a restarted replica learns it from the leader.
- *Snapshots* are moved by the hosts. After `SnapshotNeeded`, the follower's host stages the data
  and calls `receive_snapshot`. The leader's host keeps the later entries, and calls
  `report_snapshot` even if the transfer failed.
- *Reads* use the ReadIndex method of the thesis (section 6.4). There are no follower reads and no
  lease-based reads.

A message never raises an exception. The replica reports faults to its host:

- `InvalidMessage`: A message was dropped, because it contradicts itself, a committed entry, or the
  leader of its term.
- `EntriesLost`: A replica lacks entries that it had acknowledged. Appends carry the acknowledged
  index and rejections echo it, so a delayed message raises no false alarm.

Not every rollback of a disk is detected. A forgotten vote leaves no evidence, and a new leader does
not know what was acknowledged to its predecessor. A heartbeat also cannot reveal that a restored
log has different entries at the same indexes.

A follower ignores candidates for one election timeout after it has heard from a leader, so a
replica that was cut off cannot depose a working one. A host that knows of the leader's death ends
that period with `forget_leader`.
"""
