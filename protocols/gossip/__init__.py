"""Membership and failure detection by gossip: SWIM, with Lifeguard's extensions.

`docs/design/membership.md#gossip` gives the design. Read the files in this order:

- `messages.py` and `members.py`: what peers send, and the roster of members with their states.
- `rings.py`: which members are a peer's neighbours.
- `failure_detector.py`: probes, accusations, suspicion timers and the rule that declares a death.
- `own_record.py`: this peer's signed record, its incarnations and its refutations.
- `dissemination.py`, `fetching.py` and `anti_entropy.py`: the spreading of rumours, and their
  repair by push-pull.
- `gossip.py`: the state machine that combines these parts, with the invariants.
- `contacts.py`: joining the mesh, and finding it again after a restart.
- `statements.py`, `drains.py`, `listings.py` and `held_keys.py`: what else gossip carries, which is
  revocations, drained peers, long lists of skills and proofs of keys.
- `commands.py`, `events.py`, `records.py` and `parameters.py`: the machine's inputs, its outputs,
  what it stores, and its timeouts and limits.
"""
