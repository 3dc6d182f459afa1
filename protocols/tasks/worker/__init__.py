"""The worker's side: the attempts that this peer runs for leaders."""
