"""The steps that handlers have their leader keep: calls, questions, messages and timers."""
