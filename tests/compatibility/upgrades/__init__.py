"""Rolling upgrades, and reloads of all hosts."""
