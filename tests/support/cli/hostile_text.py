"""A text with a terminal's control characters, and how commands must show it."""

HOSTILE = "a\x1b[2Jb\x9b31mc\rd\x07e\u202ef"
HARMLESS = "a [2Jb 31mc d e f"
