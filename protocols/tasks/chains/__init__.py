"""Posted chains: the waves that find one at rest, and its report, cancellation and expiry.

`waits.py` and `verdicts.py` run at the waiter's peer, and the other modules at the leaders.
"""
