"""The steps that a leader records for handlers: calls, questions, messages and timers."""
