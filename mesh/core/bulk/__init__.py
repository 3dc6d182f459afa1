"""Paces the data for each peer, so that it fits the line and delays no control message.

`traffic.py` is what the core uses. It has a `sender.py` and a `receiver.py` for each peer, which
exchange `messages.py`, and `line_window.py` decides how much may be on its way.
`repeats.py` holds back the repetitions of an overloaded peer. See
docs/design/membership.md#slow-lines.
"""
