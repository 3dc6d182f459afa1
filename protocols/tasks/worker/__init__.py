"""The worker's half: the attempts that this peer runs for leaders."""
