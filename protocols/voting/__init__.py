"""Byzantine fault tolerant agreement: single decisions (ballots), and a small ordered log.

Of n *electors*, up to f may be dishonest. In a *ballot*, voters sign *answers*, and the electors
agree on the set of answers to count. In the *log*, they agree on a chain of blocks. Both use
Simplex (Chan and Pass 2023), whose signed messages are *votes*. To *settle* something is to
finalise it. `docs/design/voting.md` gives the design. Read the files in this order:

- `electorate.py`, `votes.py` and `simplex.py`: the electors, their votes, and the consensus
  protocol. `instances.py` connects an instance of it to the disk and the network.
- `requests.py`, `answers.py` and `rules.py`: a ballot's question, its answers, and the tally.
  `normalising.py` and `counting/` decide which answers are equal, and which are counted.
- `ballot.py` and `ballots.py`: one ballot, and the state machine that runs all of a peer's ballots.
- `certificate.py` and `ballot_history.py`: the proof of a decision, and what is kept of past
  ballots.
- `ledger.py`, `blocks.py`, `chain.py`, `orders.py` and `log.py`: the log's replicated state, its
  blocks, their validation, the submission of actions, and its state machine.
- `leases.py`, `panels.py` and `drawing.py`: leases for exclusive tasks and random panels of voters,
  which both build on the log.
- `readmission.py`, `evidence.py` and `disclosure.py`: restored disks, proofs of equivocation, and
  which peers may see a ballot's input.
- `messages.py`, `commands.py`, `events.py` and `records.py`: the wire messages, the machines'
  inputs and outputs, and what they store.
"""
