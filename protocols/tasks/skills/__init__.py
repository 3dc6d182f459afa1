"""What a peer knows about skills: their specs, their hosts and their sensitive parts."""
