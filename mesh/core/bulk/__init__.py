"""Paces the data for each peer, so that it fits the line and delays no control message.

`traffic.py` is what the core uses. It has a `sender.py` and a `receiver.py` for each peer, which
exchange `messages.py`, and `line_window.py` decides how many bytes may be in flight. `repeats.py`
drops the repeated requests of an overloaded peer. See docs/design/membership.md#slow-lines.
"""
