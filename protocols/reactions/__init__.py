"""Reactions: rules that turn changes of the blackboard into tasks. See docs/design/reactions.md.

key_state.py     what is recorded about one key, and whether its present version needs a task
key_rows.py      how that is stored
kept_states.py   what withdraws a selected state, with and without keep_state=True
dropped_work.py  the reports of missed entries and dropped write-backs
share.py         the rows of one reaction in one partition, and the keys that are to be looked at
names.py         which stored reaction a declaration continues, also after a rename
start.py         which entries a reaction with start="now" skips
failures.py      the entries whose latest state has failed
waits.py         what the key of a join or a batch waits for, and the rows of parts and timers
payers.py        who pays for a batch
reactions.py     looking at keys, and starting and ending their tasks
requests.py      listing and removing reactions, and retrying their failed entries
joins.py         the requests that add and erase the parts of joins
known.py         what the services of a peer ask about the reactions that it knows

A reaction's attempt waits for two version vectors before it starts: that in its cause, and
that with which the last attempt for its key has ended. An attempt may be lost, so each step that it
records also adds the writes of its peer to that vector. The key's row holds it, and whether the
last write-back has yielded. A task that is redriven without some writes names them in the causes
of its own. For ten minutes, a hop that follows is then told if it lacks them too. Each op of a
chain, and the row of each key whose handler writes, grows by about 50 bytes for each writer of the
blackboard.
"""
